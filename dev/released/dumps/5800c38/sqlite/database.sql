PRAGMA foreign_keys=OFF;
BEGIN TRANSACTION;
CREATE TABLE counter (value BIGINT NOT NULL);
INSERT INTO counter VALUES(11);
CREATE TABLE zklock_fence (
    path text NOT NULL PRIMARY KEY,
    ensemble blob NOT NULL,
    token blob NOT NULL,
    attempt blob NOT NULL,
    writer blob NOT NULL,
    updated_at integer NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS integer))
) WITHOUT ROWID;
INSERT INTO zklock_fence VALUES('/counted/kept',X'c040e55de7058bfd971cd9747b930581',X'6b38378600000000000200000000',X'c10987b6cd3049eeb3662dae2a499f26',X'4aaf2a3583ec497d815291257f2cf586',1798846342169);
INSERT INTO zklock_fence VALUES('/payments/first',X'c040e55de7058bfd971cd9747b930581',X'6b38378600000000000100000000',X'c10987b6cd3049eeb3662dae2a499f25',X'510643462da546acaa8b4242a3ec98ad',1798846342160);
INSERT INTO zklock_fence VALUES('floor:c040e55de7058bfd971cd9747b930581',X'c040e55de7058bfd971cd9747b930581',X'',X'',X'',1798846342157);
CREATE TABLE zklock_once (
    template text NOT NULL,
    once_key text NOT NULL,
    function_name text NOT NULL,
    parameters text,
    path text NOT NULL,
    answer text,
    created_at integer NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS integer)),
    expires_at integer,
    PRIMARY KEY (template, once_key)
) WITHOUT ROWID;
INSERT INTO zklock_once VALUES('/payments/{}','first','side_by_side::every_store::service::_::pay','10','/payments/first','10',1798846342160,NULL);
CREATE INDEX zklock_once_expires_at ON zklock_once (expires_at) WHERE expires_at IS NOT NULL;
COMMIT;
