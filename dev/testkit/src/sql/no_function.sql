CREATE SCHEMA testkit;
CREATE FUNCTION testkit.refuse() RETURNS event_trigger LANGUAGE plpgsql AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_event_trigger_ddl_commands() WHERE object_identity LIKE '%.zklock_begin%') THEN
        RAISE insufficient_privilege;
    END IF;
END
$$;
CREATE EVENT TRIGGER no_function ON ddl_command_end WHEN TAG IN ('CREATE FUNCTION') EXECUTE FUNCTION testkit.refuse();
