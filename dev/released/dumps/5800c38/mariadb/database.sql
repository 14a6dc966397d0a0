/*M!999999\- enable the sandbox mode */ 

/*!40101 SET @OLD_CHARACTER_SET_CLIENT=@@CHARACTER_SET_CLIENT */;
/*!40101 SET @OLD_CHARACTER_SET_RESULTS=@@CHARACTER_SET_RESULTS */;
/*!40101 SET @OLD_COLLATION_CONNECTION=@@COLLATION_CONNECTION */;
/*!40101 SET NAMES utf8mb4 */;
/*!40103 SET @OLD_TIME_ZONE=@@TIME_ZONE */;
/*!40103 SET TIME_ZONE='+00:00' */;
/*!40014 SET @OLD_UNIQUE_CHECKS=@@UNIQUE_CHECKS, UNIQUE_CHECKS=0 */;
/*!40014 SET @OLD_FOREIGN_KEY_CHECKS=@@FOREIGN_KEY_CHECKS, FOREIGN_KEY_CHECKS=0 */;
/*!40101 SET @OLD_SQL_MODE=@@SQL_MODE, SQL_MODE='NO_AUTO_VALUE_ON_ZERO' */;
/*!40111 SET @OLD_SQL_NOTES=@@SQL_NOTES, SQL_NOTES=0 */;
DROP TABLE IF EXISTS `counter`;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `counter` (
  `value` bigint(20) NOT NULL
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
/*!40101 SET character_set_client = @saved_cs_client */;

LOCK TABLES `counter` WRITE;
/*!40000 ALTER TABLE `counter` DISABLE KEYS */;
INSERT INTO `counter` VALUES
(11);
/*!40000 ALTER TABLE `counter` ENABLE KEYS */;
UNLOCK TABLES;
DROP TABLE IF EXISTS `zklock_fence`;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `zklock_fence` (
  `path` varbinary(512) NOT NULL,
  `ensemble` binary(16) NOT NULL,
  `token` varbinary(14) NOT NULL,
  `attempt` varbinary(16) NOT NULL,
  `writer` varbinary(16) NOT NULL,
  `updated_at` timestamp NOT NULL DEFAULT current_timestamp() ON UPDATE current_timestamp(),
  PRIMARY KEY (`path`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
/*!40101 SET character_set_client = @saved_cs_client */;

LOCK TABLES `zklock_fence` WRITE;
/*!40000 ALTER TABLE `zklock_fence` DISABLE KEYS */;
INSERT INTO `zklock_fence` VALUES
(0x2F636F756E7465642F6B657074,0x3106C2A433BE4641A69D54A7B540549F,0x6B38378600000000000D00000000,0x30EA709F77DB4112B223E29FC973C9CD,0x9CA6F413D3A64B619A6D66E3EFD59D5F,'2027-01-01 23:32:22'),
(0x2F7061796D656E74732F6669727374,0x3106C2A433BE4641A69D54A7B540549F,0x6B38378600000000000700000000,0xC10987B6CD3049EEB3662DAE2A499F23,0xCEF9F2976FB341FC94344711B9882885,'2027-01-01 23:32:22'),
(0x666C6F6F723A3331303663326134333362653436343161363964353461376235343035343966,0x3106C2A433BE4641A69D54A7B540549F,'','','','2027-01-01 23:32:22');
/*!40000 ALTER TABLE `zklock_fence` ENABLE KEYS */;
UNLOCK TABLES;
DROP TABLE IF EXISTS `zklock_line`;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `zklock_line` (
  `path` varbinary(512) NOT NULL,
  `ticket` bigint(20) NOT NULL,
  `session` binary(16) NOT NULL,
  `place` bigint(20) NOT NULL,
  `kind` bigint(20) NOT NULL DEFAULT 0,
  `caller` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci NOT NULL,
  `since` timestamp(6) NOT NULL DEFAULT current_timestamp(6),
  PRIMARY KEY (`path`,`ticket`),
  UNIQUE KEY `place` (`session`,`place`),
  CONSTRAINT `zklock_line_ibfk_1` FOREIGN KEY (`session`) REFERENCES `zklock_session` (`id`) ON DELETE CASCADE
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
/*!40101 SET character_set_client = @saved_cs_client */;

LOCK TABLES `zklock_line` WRITE;
/*!40000 ALTER TABLE `zklock_line` DISABLE KEYS */;
/*!40000 ALTER TABLE `zklock_line` ENABLE KEYS */;
UNLOCK TABLES;
DROP TABLE IF EXISTS `zklock_once`;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `zklock_once` (
  `template` varbinary(512) NOT NULL,
  `once_key` varbinary(512) NOT NULL,
  `function_name` varbinary(512) NOT NULL,
  `parameters` varbinary(512) DEFAULT NULL,
  `path` varbinary(512) NOT NULL,
  `answer` longtext CHARACTER SET utf8mb4 COLLATE utf8mb4_bin DEFAULT NULL,
  `created_at` datetime NOT NULL,
  `expires_at` datetime DEFAULT NULL,
  PRIMARY KEY (`template`,`once_key`),
  KEY `zklock_once_expires_at` (`expires_at`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci ROW_FORMAT=DYNAMIC;
/*!40101 SET character_set_client = @saved_cs_client */;

LOCK TABLES `zklock_once` WRITE;
/*!40000 ALTER TABLE `zklock_once` DISABLE KEYS */;
INSERT INTO `zklock_once` VALUES
(0x2F7061796D656E74732F7B7D,0x6669727374,0x736964655F62795F736964653A3A65766572795F73746F72653A3A736572766963653A3A5F3A3A706179,0x3130,0x2F7061796D656E74732F6669727374,'10','2027-01-01 23:32:22',NULL);
/*!40000 ALTER TABLE `zklock_once` ENABLE KEYS */;
UNLOCK TABLES;
DROP TABLE IF EXISTS `zklock_path`;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `zklock_path` (
  `path` varbinary(512) NOT NULL,
  PRIMARY KEY (`path`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
/*!40101 SET character_set_client = @saved_cs_client */;

LOCK TABLES `zklock_path` WRITE;
/*!40000 ALTER TABLE `zklock_path` DISABLE KEYS */;
INSERT INTO `zklock_path` VALUES
(0x2F636F756E7465642F6B657074),
(0x2F7061796D656E74732F6669727374);
/*!40000 ALTER TABLE `zklock_path` ENABLE KEYS */;
UNLOCK TABLES;
DROP TABLE IF EXISTS `zklock_permits`;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `zklock_permits` (
  `path` varbinary(512) NOT NULL,
  `permits` bigint(20) NOT NULL,
  PRIMARY KEY (`path`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
/*!40101 SET character_set_client = @saved_cs_client */;

LOCK TABLES `zklock_permits` WRITE;
/*!40000 ALTER TABLE `zklock_permits` DISABLE KEYS */;
INSERT INTO `zklock_permits` VALUES
(0x2F7065726D697473,2);
/*!40000 ALTER TABLE `zklock_permits` ENABLE KEYS */;
UNLOCK TABLES;
DROP TABLE IF EXISTS `zklock_server`;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `zklock_server` (
  `only_row` tinyint(4) NOT NULL,
  `ensemble` binary(16) NOT NULL,
  `run` bigint(20) NOT NULL,
  `server` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci NOT NULL,
  `started` bigint(20) unsigned NOT NULL,
  PRIMARY KEY (`only_row`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
/*!40101 SET character_set_client = @saved_cs_client */;

LOCK TABLES `zklock_server` WRITE;
/*!40000 ALTER TABLE `zklock_server` DISABLE KEYS */;
INSERT INTO `zklock_server` VALUES
(1,0x3106C2A433BE4641A69D54A7B540549F,1798846342,'vm 19571 1',6093813637);
/*!40000 ALTER TABLE `zklock_server` ENABLE KEYS */;
UNLOCK TABLES;
DROP TABLE IF EXISTS `zklock_session`;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `zklock_session` (
  `id` binary(16) NOT NULL,
  `beat` bigint(20) NOT NULL,
  `lease` bigint(20) NOT NULL,
  `identity` varchar(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci NOT NULL,
  PRIMARY KEY (`id`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
/*!40101 SET character_set_client = @saved_cs_client */;

LOCK TABLES `zklock_session` WRITE;
/*!40000 ALTER TABLE `zklock_session` DISABLE KEYS */;
/*!40000 ALTER TABLE `zklock_session` ENABLE KEYS */;
UNLOCK TABLES;
DROP TABLE IF EXISTS `zklock_ticket`;
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `zklock_ticket` (
  `bucket` int(11) NOT NULL,
  `last` bigint(20) NOT NULL,
  PRIMARY KEY (`bucket`)
) ENGINE=InnoDB DEFAULT CHARSET=latin1 COLLATE=latin1_swedish_ci;
/*!40101 SET character_set_client = @saved_cs_client */;

LOCK TABLES `zklock_ticket` WRITE;
/*!40000 ALTER TABLE `zklock_ticket` DISABLE KEYS */;
INSERT INTO `zklock_ticket` VALUES
(36860,1),
(57660,1);
/*!40000 ALTER TABLE `zklock_ticket` ENABLE KEYS */;
UNLOCK TABLES;
/*!40103 SET TIME_ZONE=@OLD_TIME_ZONE */;

/*!40101 SET SQL_MODE=@OLD_SQL_MODE */;
/*!40014 SET FOREIGN_KEY_CHECKS=@OLD_FOREIGN_KEY_CHECKS */;
/*!40014 SET UNIQUE_CHECKS=@OLD_UNIQUE_CHECKS */;
/*!40101 SET CHARACTER_SET_CLIENT=@OLD_CHARACTER_SET_CLIENT */;
/*!40101 SET CHARACTER_SET_RESULTS=@OLD_CHARACTER_SET_RESULTS */;
/*!40101 SET COLLATION_CONNECTION=@OLD_COLLATION_CONNECTION */;
/*!40111 SET SQL_NOTES=@OLD_SQL_NOTES */;

