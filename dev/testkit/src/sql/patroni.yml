# The settings of one node, with placeholders for `format!`. docs/operating/recovery.md recommends those under
# `bootstrap.dcs`. The others are for tests only, and are unsafe in production.
scope: shop
name: {name}
etcd3:
  host: 127.0.0.1:{etcd_port}
restapi:
  listen: 127.0.0.1:{api_port}
  connect_address: 127.0.0.1:{api_port}
watchdog:
  mode: "off"
bootstrap:
  dcs:
    ttl: 30
    loop_wait: 2
    retry_timeout: 10
    # A primary that has no standby left commits without one, unless you add `synchronous_mode_strict: true`.
    synchronous_mode: true
    postgresql:
      use_pg_rewind: true
  initdb:
    - encoding: UTF8
    - data-checksums
    - no-sync
postgresql:
  listen: 127.0.0.1:{sql_port}
  connect_address: 127.0.0.1:{sql_port}
  bin_dir: {bin}
  data_dir: {folder}/data
  pgpass: {folder}/pgpass
  basebackup:
    - checkpoint: fast
  pg_hba:
    - host all all 127.0.0.1/32 trust
    - host replication all 127.0.0.1/32 trust
  parameters:
    unix_socket_directories: ""
    shared_buffers: 32MB
    dynamic_shared_memory_type: mmap
  authentication:
    superuser:
      username: postgres
      password: unused
    replication:
      username: replicator
      password: unused
