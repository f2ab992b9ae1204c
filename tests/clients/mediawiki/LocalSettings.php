<?php
if ( !defined( 'MEDIAWIKI' ) ) {
	exit;
}

$wgSitename = 'Wiki';
$wgServer = getenv( 'WIKI_URL' );
$wgScriptPath = '';
$wgArticlePath = '/wiki/$1';
$wgSecretKey = getenv( 'WIKI_SECRET_KEY' );

$wgDBtype = 'postgres';
$wgDBserver = getenv( 'DB_HOST' );
$wgDBport = getenv( 'DB_PORT' );
$wgDBname = getenv( 'DB_NAME' );
$wgDBuser = getenv( 'DB_USER' );
$wgDBpassword = getenv( 'DB_PASSWORD' );
$wgDBmwschema = 'mediawiki';

// Instances share the database and images/, but no other files.
$wgSessionCacheType = CACHE_DB;
$wgEnableUploads = true;
$wgCacheDirectory = getenv( 'TMPDIR' ) . '/mediawiki';
// This file's modification time differs between nodes. update.php clears the caches instead.
$wgInvalidateCacheOnLocalSettingsChange = false;

// Send errors to `ctl logs`, and name the instance in each page's source.
$wgDBerrorLog = 'php://stderr';
$wgDebugLogGroups = array_fill_keys( [ 'exception', 'error', 'fatal' ], 'php://stderr' );
$wgShowHostnames = true;
$wgOverrideHostname = getenv( 'RUNG_INSTANCE' );

wfLoadSkin( 'Vector' );
