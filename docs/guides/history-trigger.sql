-- A history trigger for PostgreSQL that records only committed balances.
--
-- A `transactional` body is a subtransaction, so the `xmin` of its rows never equals the id of the transaction. This
-- trigger stores that id in a column instead.
--
-- Another server uses the same ids again. After you have loaded a dump there, clear the column with the trigger disabled.

ALTER TABLE accounts ADD COLUMN written_by xid8;

CREATE OR REPLACE FUNCTION remember() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'UPDATE' AND OLD.written_by IS DISTINCT FROM pg_current_xact_id() THEN
        INSERT INTO history VALUES (OLD.id, OLD.cents);
    END IF;
    NEW.written_by := pg_current_xact_id();
    RETURN NEW;
END $$;

CREATE OR REPLACE TRIGGER remember BEFORE INSERT OR UPDATE ON accounts
    FOR EACH ROW EXECUTE FUNCTION remember();
