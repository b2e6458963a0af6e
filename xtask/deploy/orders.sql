-- Each key has one writer, so `number` gives the order of its commits.
CREATE TABLE orders (number serial, key text, id uuid);

CREATE FUNCTION place_order(key text, contract text = 'shop.order.placed') RETURNS uuid LANGUAGE plpgsql AS $$
DECLARE
    id uuid = gen_random_uuid();
BEGIN
    INSERT INTO orders VALUES (DEFAULT, key, id);
    PERFORM countersign.append(contract, key, jsonb_build_object(
        'id', id, 'customer', 'Ada', 'total', '19.90', 'lines', '[]'::jsonb, 'created_at', now()));
    RETURN id;
END $$;
