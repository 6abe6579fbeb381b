-- The record of read leases. The new column changes the identity's checksum; a damaged identity must stay damaged.

ALTER TABLE tercet.identity DISABLE TRIGGER keep_checksum;
UPDATE tercet.identity AS i SET checksum = NULL WHERE checksum <> tercet.checksum_of(i);

ALTER TABLE tercet.identity ADD COLUMN lease_micros bigint NOT NULL DEFAULT 0;
COMMENT ON COLUMN tercet.identity.lease_micros IS 'No read lease has longer to run. After a start, prepares wait for so long.';

UPDATE tercet.identity AS i SET checksum = tercet.checksum_of(i) WHERE checksum IS NOT NULL;
ALTER TABLE tercet.identity ENABLE TRIGGER keep_checksum;

CREATE OR REPLACE FUNCTION tercet.schema_version() RETURNS integer LANGUAGE sql IMMUTABLE AS 'SELECT 16';
