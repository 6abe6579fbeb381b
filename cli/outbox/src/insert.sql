    DECLARE
        arity integer := (tercet_outbox.arities() -> lower(encode(words[1], 'escape') COLLATE "C"))::integer;
        bytes integer := octet_length(pg_catalog.array_send(words)) + 96 * pg_catalog.cardinality(words);
    BEGIN
        -- The setting holds the size of the transaction's commands so far.
        IF arity IS NOT NULL
            AND (arity < 0 AND pg_catalog.cardinality(words) >= -arity OR pg_catalog.cardinality(words) = arity)
            AND pg_catalog.array_position(words, NULL) IS NULL AND @DB@ BETWEEN 0 AND 16383
            AND set_config('tercet_outbox.bytes',
                (pg_catalog.concat(0, current_setting('tercet_outbox.bytes', true))::integer + bytes)::text, true
            )::integer <= @BYTES_MAX@
        THEN
            INSERT INTO tercet_outbox.pending (bytes, db, words) VALUES (bytes, @DB@, words);
        ELSE
            PERFORM tercet_outbox.refuse(@DB@, words, arity);
        END IF;
    END;
