-- The published tables, each with the SQL expressions that compare it. The copy computes generated
-- columns itself. A key is omitted if a literal of its type cannot be parsed without a cast.
SELECT prrelid::regclass::text AS name, (
    SELECT concat('ROW(', string_agg(quote_ident(attname), ', '), ')') FROM pg_attribute
    WHERE attrelid = prrelid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
) AS row, (
    SELECT jsonb_build_array('ROW(' || string_agg(quote_ident(attname), ', ') || ')',
        string_agg(format('format(''%%I OPERATOR(%%s.=) %%L'', %L, %L, %1$I)', attname,
            opcnamespace::regnamespace), ' || '' AND '' || '))
    FROM pg_index, unnest(indkey::int2[], indclass::oid[]) k (number, class), pg_attribute, pg_opclass o, pg_type t
    WHERE indrelid = prrelid AND CASE relreplident WHEN 'i' THEN indisreplident ELSE indisprimary END
    AND attrelid = prrelid AND attnum = number AND o.oid = class AND t.oid = atttypid
    HAVING bool_and(opcname NOT IN ('record_ops', 'oid_ops') AND (opcname, typtype) <> ('enum_ops', 'd'))
) AS key
FROM pg_publication_rel JOIN pg_publication p ON p.oid = prpubid JOIN pg_class c ON c.oid = prrelid
WHERE pubname = current_setting('rung.import')
