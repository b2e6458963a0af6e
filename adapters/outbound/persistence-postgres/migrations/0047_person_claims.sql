-- The value of `operators.person-claim` under which an identity was last seen: empty for the default, null if it was not recorded.
SET LOCAL search_path = countersign, pg_temp;

ALTER TABLE operator_identity ADD COLUMN IF NOT EXISTS claim text;
