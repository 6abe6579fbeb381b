-- Tercet's outbox, through which a SQL transaction sends commands that run once after it has committed.
-- This script may be run again. Do that after an upgrade of Tercet, so that new commands are accepted.
--
-- All functions run with their caller's rights. Only the schema's owner may use them, until it calls
--     SELECT tercet_outbox.grant_send('a_role_of_the_application');
--     SELECT tercet_outbox.grant_relay('the_role_of_tercet');

CREATE SCHEMA IF NOT EXISTS tercet_outbox;

-- The commands that have yet to run. A transaction is named by xid and began_at together, because a restored database
-- gives the same ids out again. The ids must rise in the order of the calls, so their sequence has no cache.
-- A command is in words, or else in texts, which saves its sender the conversion.
-- A vacuum must not truncate the table, since senders would wait for its lock.
CREATE TABLE IF NOT EXISTS tercet_outbox.pending (
    xid bigint NOT NULL DEFAULT pg_current_xact_id()::text::bigint,
    began_at timestamptz NOT NULL DEFAULT now(),
    id bigint GENERATED ALWAYS AS IDENTITY (CACHE 1),
    bytes integer NOT NULL,
    db smallint NOT NULL,
    words bytea[],
    texts text[],
    CONSTRAINT pending_pkey PRIMARY KEY (xid, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_truncate = off);

-- The commands that have failed for good. Delete them, or call tercet_outbox.resend().
CREATE TABLE IF NOT EXISTS tercet_outbox.failed (
    xid bigint NOT NULL,
    began_at timestamptz NOT NULL,
    id bigint NOT NULL,
    db smallint NOT NULL,
    words bytea[] NOT NULL,
    reply text NOT NULL,
    failed_at timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (xid, id, began_at)
);

-- The claim of the store that runs the commands. Tercet writes it, and leaves the outbox alone if it is another store's.
CREATE TABLE IF NOT EXISTS tercet_outbox.reader (
    is_only_row boolean NOT NULL DEFAULT true CHECK (is_only_row),
    name text NOT NULL,
    claim text NOT NULL,
    CONSTRAINT reader_pkey PRIMARY KEY (is_only_row)
);

-- The commands that may be sent. Bit n of a command's number is set if it may have n words, and bit 31 if it may have more.
CREATE OR REPLACE FUNCTION tercet_outbox.lengths() RETURNS jsonb LANGUAGE sql IMMUTABLE AS $$
    SELECT '{
@LENGTHS@
    }'::jsonb
$$;

-- Tercet takes text as UTF-8. In a database with another encoding the sender converts it, since that may fail.
CREATE OR REPLACE FUNCTION tercet_outbox.is_utf8() RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT pg_catalog.getdatabaseencoding() = 'UTF8'
$$;

CREATE OR REPLACE FUNCTION tercet_outbox.to_utf8(words text[]) RETURNS bytea[]
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN ARRAY(SELECT convert_to(word, 'UTF8') FROM unnest(words) AS word);
END $$;

-- Raises the error for a command that cannot be sent. Tercet checks every row again, so this only tells the caller early.
CREATE OR REPLACE FUNCTION tercet_outbox.refuse(db integer, words bytea[]) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    lengths integer := tercet_outbox.lengths() -> lower(encode(words[1], 'escape') COLLATE "C");
BEGIN
    IF words IS NULL OR db IS NULL OR array_position(words, NULL) IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'a command for Tercet cannot have NULL as an argument';
    ELSIF lengths IS NULL THEN
        RAISE invalid_parameter_value USING
            MESSAGE = concat('the command "', left(encode(words[1], 'escape'), 64), '" cannot be sent through the outbox'),
            HINT = 'The outbox takes writes that never block, scripts and PUBLISH. Give each word as an argument of its own.';
    ELSIF db NOT BETWEEN 0 AND 16383 THEN
        RAISE invalid_parameter_value USING MESSAGE = concat('Tercet has no database ', db);
    ELSIF lengths & (1 << least(cardinality(words), 31)) = 0 THEN
        RAISE invalid_parameter_value USING
            MESSAGE = concat('wrong number of arguments for the command "', encode(words[1], 'escape'), '"');
    END IF;
    RAISE program_limit_exceeded USING
        MESSAGE = 'the commands of one transaction may have at most @BYTES_MAX@ bytes',
        DETAIL = 'Each word counts about 100 bytes more than it has.';
END $$;

-- PL/pgSQL prepares each expression anew in every transaction. So the four ways to send a command repeat one short block,
-- and call no further function on their usual path. For the same reason they set no search path, and name the schema of
-- each function that another one could outrank.
CREATE OR REPLACE FUNCTION tercet_outbox.send(VARIADIC words bytea[]) RETURNS void LANGUAGE plpgsql AS $$
@INSERT bytea 0@
END $$;

CREATE OR REPLACE FUNCTION tercet_outbox.send_to(db integer, VARIADIC words bytea[]) RETURNS void LANGUAGE plpgsql AS $$
@INSERT bytea db@
END $$;

CREATE OR REPLACE FUNCTION tercet_outbox.send(VARIADIC words text[]) RETURNS void LANGUAGE plpgsql AS $$
@INSERT text 0@
END $$;

CREATE OR REPLACE FUNCTION tercet_outbox.send_to(db integer, VARIADIC words text[]) RETURNS void LANGUAGE plpgsql AS $$
@INSERT text db@
END $$;

-- Sends the commands in the bytes that a client library would have written. MULTI and EXEC are skipped, since the whole
-- SQL transaction becomes one MULTI. SELECT holds for the rest of these bytes.
CREATE OR REPLACE FUNCTION tercet_outbox.send_resp(resp bytea, db integer DEFAULT 0) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    crlf CONSTANT bytea := decode('0d0a', 'hex');
    -- A stored value may be compressed. This copy is not, so taking a part of it is quick.
    input CONSTANT bytea := resp || ''::bytea;
    place integer := 1;
    header text;
    number integer;
    missing integer := 0;
    command bytea[];
    command_name text;
BEGIN
    LOOP
        -- A header is an asterisk and a number of words, or a dollar sign and a number of bytes.
        header := split_part(encode(substr(input, place, 12), 'escape'), E'\r\n', 1);
        EXIT WHEN header IS NULL OR left(header, 1) <> (CASE missing WHEN 0 THEN '*' ELSE '$' END)
            OR length(header) NOT BETWEEN 2 AND 10 OR ltrim(substr(header, 2), '0123456789') <> ''
            OR substr(input, place + length(header), 2) <> crlf;
        number := substr(header, 2);
        place := place + length(header) + 2;
        IF missing = 0 THEN
            EXIT WHEN number = 0;
            missing := number;
            command := '{}';
            CONTINUE;
        END IF;
        EXIT WHEN substr(input, place + number, 2) <> crlf;
        command := array_append(command, substr(input, place, number));
        place := place + number + 2;
        missing := missing - 1;
        CONTINUE WHEN missing > 0;

        command_name := lower(encode(command[1], 'escape') COLLATE "C");
        IF command_name = 'select' AND cardinality(command) = 2 AND encode(command[2], 'escape') ~ '^[0-9]{1,5}$' THEN
            db := encode(command[2], 'escape');
        ELSIF command_name NOT IN ('multi', 'exec') OR cardinality(command) > 1 THEN
            PERFORM tercet_outbox.send_to(db, VARIADIC command);
        END IF;
        IF place > octet_length(input) THEN
            RETURN;
        END IF;
    END LOOP;
    RAISE invalid_parameter_value USING MESSAGE = concat('the commands for Tercet are not valid RESP at byte ', place),
        HINT = 'Each command must be an array of bulk strings.';
END $$;

-- Sends the failed commands of one transaction again, and returns their number. Without an argument it sends those of all
-- transactions, except the ones that may have run. Each transaction gets its own began_at, and so stays a MULTI of its own.
CREATE OR REPLACE FUNCTION tercet_outbox.resend(xid bigint DEFAULT NULL) RETURNS bigint
LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH taken AS (
        DELETE FROM tercet_outbox.failed AS f
        WHERE f.xid = resend.xid OR resend.xid IS NULL AND NOT starts_with(f.reply, 'UNCERTAIN ')
        RETURNING f.*
    ), ordered AS (
        SELECT t.*, max(t.id) OVER (PARTITION BY t.xid, t.began_at) AS last_id FROM taken AS t
    ), sent AS (
        INSERT INTO tercet_outbox.pending (began_at, bytes, db, words)
        SELECT (SELECT clock_timestamp()) + dense_rank() OVER (ORDER BY o.last_id) * interval '1 microsecond',
            least(octet_length(array_send(o.words)) + 96::bigint * cardinality(o.words), 2147483647), o.db, o.words
        FROM ordered AS o ORDER BY o.last_id, o.id
        RETURNING 1
    )
    SELECT count(*) FROM sent
$$;

-- Lets a role send commands. This does not let it read the commands of others, or choose the transaction of its own.
-- REVOKE ALL ON tercet_outbox.pending takes the right away again.
CREATE OR REPLACE FUNCTION tercet_outbox.grant_send(sender regrole) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE concat('GRANT USAGE ON SCHEMA tercet_outbox TO ', sender);
    EXECUTE concat('GRANT INSERT (bytes, db, words, texts) ON tercet_outbox.pending TO ', sender);
    EXECUTE concat('GRANT EXECUTE ON FUNCTION tercet_outbox.lengths, tercet_outbox.is_utf8, tercet_outbox.to_utf8, ',
        'tercet_outbox.refuse, tercet_outbox.send_resp, ',
        'tercet_outbox.send(text[]), tercet_outbox.send_to(integer, text[]), ',
        'tercet_outbox.send(bytea[]), tercet_outbox.send_to(integer, bytea[]) TO ', sender);
END $$;

-- Lets the role with which Tercet logs in claim the outbox, take commands out, and record those that fail.
CREATE OR REPLACE FUNCTION tercet_outbox.grant_relay(relay regrole) RETURNS void
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE concat('GRANT USAGE ON SCHEMA tercet_outbox TO ', relay);
    EXECUTE concat('GRANT SELECT, INSERT, UPDATE ON tercet_outbox.reader TO ', relay);
    EXECUTE concat('GRANT SELECT, DELETE ON tercet_outbox.pending TO ', relay);
    EXECUTE concat('GRANT SELECT, INSERT ON tercet_outbox.failed TO ', relay);
END $$;

REVOKE ALL ON SCHEMA tercet_outbox FROM PUBLIC;
REVOKE ALL ON ALL TABLES IN SCHEMA tercet_outbox FROM PUBLIC;
REVOKE ALL ON ALL FUNCTIONS IN SCHEMA tercet_outbox FROM PUBLIC;
