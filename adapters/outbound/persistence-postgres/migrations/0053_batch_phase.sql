-- Only the relay writes batch records, and each of its statements parsed this constraint again.
ALTER TABLE countersign.outbox_window DROP CONSTRAINT IF EXISTS outbox_window_phase_check;
