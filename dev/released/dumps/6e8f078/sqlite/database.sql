PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE counter (value BIGINT NOT NULL);
INSERT INTO counter VALUES(5);
CREATE TABLE zklock_fence (
    path text NOT NULL PRIMARY KEY,
    ensemble blob NOT NULL,
    token blob NOT NULL,
    attempt blob NOT NULL,
    writer blob NOT NULL,
    updated_at integer NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS integer))
) WITHOUT ROWID;
INSERT INTO zklock_fence VALUES('/sqlite/yyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyy/counted/kept',X'cca38780f91e4e32ad8c16c8d54c4e05',X'000000000000000f000000000000',X'a18a141482c8477e9377cefdc3b47ffe',X'637419d8aea84778a796a422516fd5d1',1798846343449);
INSERT INTO zklock_fence VALUES('floor:cca38780f91e4e32ad8c16c8d54c4e05',X'cca38780f91e4e32ad8c16c8d54c4e05',X'000000000000000d000000000000',X'',X'',1798846343408);
INSERT INTO zklock_fence VALUES('sha256:336d6669253771242142f9ebb59e7d84182d8e3d5fcdf483ae1b779cc0039fac',X'cca38780f91e4e32ad8c16c8d54c4e05',X'0000000000000011000000000000',X'a18a141482c8477e9377cefdc3b47fff',X'b3c5d43cd91345dcb62d97fcdb3c7372',1798846343463);
COMMIT;
