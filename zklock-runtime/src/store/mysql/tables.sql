CREATE TABLE IF NOT EXISTS zklock_server (
    only_row tinyint NOT NULL PRIMARY KEY,
    ensemble binary(16) NOT NULL,
    run bigint NOT NULL,
    server varchar(255) CHARACTER SET utf8mb4 NOT NULL,
    started bigint unsigned NOT NULL
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_ticket (
    bucket int NOT NULL PRIMARY KEY,
    last bigint NOT NULL
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_session (
    id binary(16) NOT NULL PRIMARY KEY,
    beat bigint NOT NULL,
    lease bigint NOT NULL,
    identity varchar(255) CHARACTER SET utf8mb4 NOT NULL
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_line (
    path varbinary(512) NOT NULL,
    ticket bigint NOT NULL,
    session binary(16) NOT NULL,
    place bigint NOT NULL,
    kind bigint NOT NULL DEFAULT 0,
    caller varchar(255) CHARACTER SET utf8mb4 NOT NULL,
    since timestamp(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6),
    PRIMARY KEY (path, ticket),
    UNIQUE KEY place (session, place)
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_permits (
    path varbinary(512) NOT NULL PRIMARY KEY,
    permits bigint NOT NULL
) ENGINE = InnoDB;
CREATE TABLE IF NOT EXISTS zklock_path (
    path varbinary(512) NOT NULL PRIMARY KEY
) ENGINE = InnoDB;
