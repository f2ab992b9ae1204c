#!/bin/sh
# Installs MediaWiki on the first deploy, and migrates its database on later ones.
set -eu
: "${WIKI_SECRET_KEY:?set it with ctl deploy --env-file}"

# The installer can be repeated until it has created the first user.
state=$(php <<'PHP'
<?php
$db = pg_connect( getenv( 'DATABASE_URL' ) ) or exit( 1 );
$table = pg_fetch_result( pg_query( $db, "SELECT to_regclass('mediawiki.user')" ), 0, 0 );
echo $table && pg_num_rows( pg_query( $db, "SELECT FROM $table LIMIT 1" ) ) ? 'installed' : 'empty';
PHP
)

if [ "$state" = empty ]; then
    # Command lines are visible to other users, so passwords go into files.
    scratch=$(mktemp -d)
    trap 'rm -r "$scratch"' EXIT
    printf %s "$DB_PASSWORD" >"$scratch/db"
    printf %s "${WIKI_ADMIN_PASSWORD:?set it with ctl deploy --env-file}" >"$scratch/admin"
    # The installer refuses to run if it finds a LocalSettings.php.
    MW_CONFIG_FILE=$scratch/LocalSettings.php php mediawiki/maintenance/install.php \
        --dbtype postgres --dbserver "$DB_HOST" --dbport "$DB_PORT" --dbname "$DB_NAME" \
        --dbuser "$DB_USER" --dbpassfile "$scratch/db" --passfile "$scratch/admin" \
        --server "$WIKI_URL" --scriptpath '' --confpath "$scratch" Wiki Admin
fi
php mediawiki/maintenance/update.php --quick
