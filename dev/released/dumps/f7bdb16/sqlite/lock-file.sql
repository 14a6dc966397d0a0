PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE zklock_server (
    only_row integer PRIMARY KEY CHECK (only_row = 1),
    ensemble text NOT NULL,
    run integer NOT NULL,
    ticket integer NOT NULL
);
INSERT INTO zklock_server VALUES(1,'37746b8c-4c54-8ba5-99fd-b2a233f15110',1799495412,24);
CREATE TABLE zklock_session (
    id text NOT NULL PRIMARY KEY,
    beat integer NOT NULL,
    lease integer NOT NULL,
    identity text NOT NULL,
    process text NOT NULL DEFAULT ''
) WITHOUT ROWID;
CREATE TABLE zklock_line (
    path text NOT NULL,
    ticket integer NOT NULL,
    session text NOT NULL,
    place integer NOT NULL,
    kind integer NOT NULL DEFAULT 0,
    function text NOT NULL,
    since integer NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS integer)),
    PRIMARY KEY (path, ticket),
    UNIQUE (session, place)
) WITHOUT ROWID;
CREATE TABLE zklock_permits (
    path text NOT NULL PRIMARY KEY,
    permits integer NOT NULL
) WITHOUT ROWID;
INSERT INTO zklock_permits VALUES('/permits',2);
INSERT INTO zklock_permits VALUES('database:835971c8-7305-4c56-ade2-88617a9b100c',1799495409);
INSERT INTO zklock_permits VALUES('job:/jobs/failed',1799495408372014452);
INSERT INTO zklock_permits VALUES('job:/jobs/scheduled {scheduled}',1799495408468015941);
INSERT INTO zklock_permits VALUES('job:/jobs/succeeded',1799495408366014441);
CREATE TRIGGER zklock_session_ends AFTER DELETE ON zklock_session BEGIN
    DELETE FROM zklock_line WHERE session = old.id;
END;
COMMIT;
