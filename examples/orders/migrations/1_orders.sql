CREATE TABLE orders (id uuid PRIMARY KEY, customer text NOT NULL, total numeric NOT NULL, paid_at timestamptz);
CREATE TABLE customer_totals (customer text PRIMARY KEY, ordered numeric NOT NULL);
