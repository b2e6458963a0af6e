-- Privileges for the operators' views of failures, consumers and scheduled events.
SET LOCAL search_path = countersign, pg_temp;

GRANT EXECUTE ON FUNCTION event_failures, scheduled_document, send_scheduled_now TO countersign_operator;
GRANT EXECUTE ON FUNCTION receive_only_consumers TO countersign_reader, countersign_operator;
GRANT SELECT (created_by) ON outbox_scheduled TO countersign_reader, countersign_operator;
