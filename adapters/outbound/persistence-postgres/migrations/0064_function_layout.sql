-- The layout and comments of the functions have changed, and with them their digest. This number
-- keeps earlier releases from reinstalling their own text.
SET LOCAL search_path = countersign, pg_temp;
