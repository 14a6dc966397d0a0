CREATE TABLE IF NOT EXISTS zklock_server (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    ensemble uuid NOT NULL,
    run bigint NOT NULL
);
CREATE UNLOGGED TABLE IF NOT EXISTS zklock_run (
    run bigint PRIMARY KEY,
    started bigint NOT NULL
);
CREATE TABLE IF NOT EXISTS zklock_session (
    id uuid PRIMARY KEY,
    beat bigint NOT NULL,
    lease bigint NOT NULL,
    identity text NOT NULL
) WITH (fillfactor = 30);
CREATE TABLE IF NOT EXISTS zklock_line (
    path text COLLATE "C" NOT NULL,
    ticket bigint NOT NULL,
    session uuid NOT NULL REFERENCES zklock_session ON DELETE CASCADE,
    place bigint NOT NULL,
    kind bigint NOT NULL DEFAULT 0,
    function text NOT NULL,
    since timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (path, ticket),
    UNIQUE (session, place)
);
CREATE TABLE IF NOT EXISTS zklock_permits (
    path text COLLATE "C" PRIMARY KEY,
    permits bigint NOT NULL
);
CREATE SEQUENCE IF NOT EXISTS zklock_ticket;
