DECLARE
    bytes integer := pg_catalog.pg_column_size(words) + 96 * pg_catalog.cardinality(words);
BEGIN
    -- The setting holds the size of the transaction's commands so far.
    IF @IS_STORABLE@(tercet_outbox.lengths() -> lower(@NAME@ COLLATE "C"))::integer
            & (1 << least(pg_catalog.cardinality(words), 31)) <> 0
        AND pg_catalog.array_position(words, NULL) IS NULL AND @DB@ BETWEEN 0 AND 16383
        AND set_config('tercet_outbox.bytes',
            (pg_catalog.concat(0, current_setting('tercet_outbox.bytes', true))::integer + bytes)::text, true
        )::integer <= @BYTES_MAX@
    THEN
        INSERT INTO tercet_outbox.pending (bytes, db, @COLUMN@) VALUES (bytes, @DB@, words);
    ELSE
        PERFORM @OTHERWISE@;
    END IF;
