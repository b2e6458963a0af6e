-- `purge_receipts` has changed. This number keeps earlier releases from reinstalling their own definition.
SET LOCAL search_path = countersign, pg_temp;
