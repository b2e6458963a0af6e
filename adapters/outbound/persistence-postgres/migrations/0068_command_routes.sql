-- Lets a service claim its own commands without reading those of other services. No table is rewritten.
SET LOCAL search_path = countersign, pg_temp;

-- Identifies the handler that a command needs. R__09_sessions.sql has the current definitions of both functions.
ALTER TABLE command_pending ADD IF NOT EXISTS route bytea;

CREATE OR REPLACE FUNCTION command_route(actor text, name text, profile text) RETURNS bytea
    LANGUAGE sql STABLE PARALLEL SAFE
    RETURN sha256(convert_to(actor || ' ' || name || ' ' || profile, 'UTF8'));

CREATE OR REPLACE FUNCTION set_command_route() RETURNS trigger
    LANGUAGE plpgsql SET search_path = countersign, pg_temp SET enable_seqscan = off
AS $$
BEGIN
    SELECT command_route(s.actor, u.name, s.profile) INTO NEW.route
      FROM command_session s JOIN command_update u USING (session)
     WHERE s.session = NEW.session AND u.sequence = NEW.sequence;
    RETURN NEW;
END $$;

CREATE OR REPLACE TRIGGER set_route BEFORE INSERT ON command_pending
    FOR EACH ROW WHEN (NEW.route IS NULL) EXECUTE FUNCTION set_command_route();

UPDATE command_pending p SET route = command_route(s.actor, u.name, s.profile)
  FROM command_session s JOIN command_update u USING (session)
 WHERE (u.session, u.sequence) = (p.session, p.sequence) AND p.route IS NULL;

CREATE INDEX IF NOT EXISTS command_route_due ON command_pending (route, due_at);
