-- Shows each transaction only the rows of the tenant in `app.tenant`, which `deposit_in_row` in service.rs sets.
-- The service's role must not be a superuser, and must not have BYPASSRLS.
CREATE TABLE accounts (tenant bigint, id bigint, cents bigint NOT NULL, PRIMARY KEY (tenant, id));
ALTER TABLE accounts ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own_rows ON accounts USING (tenant = current_setting('app.tenant')::bigint);
