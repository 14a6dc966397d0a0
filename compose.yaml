# The servers in containers, for those who would rather not install them: `docker compose up -d`, then
#
#   export ZKLOCK_TEST_ZOOKEEPER=127.0.0.1:2181
#   export ZKLOCK_TEST_POSTGRES=postgres://postgres@127.0.0.1:5432/postgres
#   export ZKLOCK_TEST_MARIADB=mysql://root@127.0.0.1:3306/mysql
#
# The clients `psql` and `mariadb` are needed all the same. Tests that pause, kill or configure a
# server need one of their own, and fail here, saying so: `scripts/test` without these variables runs
# them all. For the demo: `cargo run -p two_ports -- --url zk://127.0.0.1:2181 --database
# postgres://postgres@127.0.0.1:5432/postgres`.
#
# Data is kept in memory, and nobody but this machine gets in.
services:
  zookeeper:
    image: zookeeper:3.9.4
    ports: ["127.0.0.1:2181:2181"]
    environment:
      ZOO_TICK_TIME: 500
      ZOO_MAX_CLIENT_CNXNS: 0
      ZOO_4LW_COMMANDS_WHITELIST: "*"
      ZOO_CFG_EXTRA: "maxSessionTimeout=60000"
      JVMFLAGS: "-Dzookeeper.forceSync=no -Dzookeeper.extendedTypesEnabled=true"
    tmpfs: [/data, /datalog]
  postgres:
    image: postgres:15
    ports: ["127.0.0.1:5432:5432"]
    command: ["postgres", "-c", "fsync=off", "-c", "max_connections=200"]
    environment:
      POSTGRES_HOST_AUTH_METHOD: trust
    tmpfs: [/var/lib/postgresql/data]
  mariadb:
    image: mariadb:10.11
    ports: ["127.0.0.1:3306:3306"]
    command: ["--innodb-flush-log-at-trx-commit=0", "--skip-log-bin", "--max-connections=200"]
    environment:
      MARIADB_ALLOW_EMPTY_ROOT_PASSWORD: 1
    tmpfs: [/var/lib/mysql]
