//! The release check, `[env] scheme`, and the warning about discarded files.

use std::fs;
use std::path::Path;
use std::process::Command;

use rung_test_support::skipped;
use rung_tests::cluster::SOON;
use rung_tests::{Cluster, Run, clients, eventually, http, run, until};

use super::{SERVE, app, shell, shop};

const MIGRATE_SQLITE: &str = r#"[release]
command = """mkdir var; /usr/bin/python3 -c \
    'import sqlite3; sqlite3.connect("var/store").execute("CREATE TABLE t (n)")'"""
"#;
const WRITER: &str = "
import http.server, os, pathlib
class Handler(http.server.SimpleHTTPRequestHandler):
    def do_GET(self):
        if self.path == '/write':
            os.makedirs('var/db', exist_ok=True)
            for name in ['a', 'b', 'c', 'var/db/shop.sqlite3']:
                pathlib.Path(name).write_text('rows')
        self.path = '/'
        super().do_GET()
http.server.ThreadingHTTPServer((os.environ['HOST'], int(os.environ['PORT'])), Handler).serve_forever()
";
const REDIRECTS_TO_ERROR: &str = "
import os, wsgiref.simple_server
def app(request, start):
    is_home = request['PATH_INFO'] == '/'
    start('302 Found' if is_home else '200 OK', [('Location', 'login')])
    return [b'' if is_home else b'SQLSTATE[HY000] [2002]']
wsgiref.simple_server.make_server(os.environ['HOST'], int(os.environ['PORT']), app).serve_forever()
";
const CATCH_ALL: &str = "
import os, wsgiref.simple_server
pages = {'/unstyled': '<link rel=stylesheet href=/static/gone.css>', '/empty': '',
    '/menu': '<a href=/failing>', '/ok': '<link rel=stylesheet href=/static/a.css><a href=/delete>'}
pages['/leftover'] = pages['/unstyled'] + '<link rel=stylesheet href=//cdn.test/grid.css>'
pages['/misplaced'] = pages['/leftover'].replace('static/gone', 'css/a.min')
pages['/ignored'] = pages['/leftover'].replace('gone', 'built')
pages['/escaped'] = pages['/unstyled'].replace('gone', 'a%20b')
pages['/fonts'] = pages['/leftover'].replace('grid', 'fonts')
def app(request, start):
    path = request['PATH_INFO']
    status = {'/': 404, '/failing': 500, '/delete': 500}.get(path, 200)
    start(f'{status} Status', [('Content-Type', 'text/html')])
    return [pages.get(path, '<p>Shop').encode()]
wsgiref.simple_server.make_server(os.environ['HOST'], int(os.environ['PORT']), app).serve_forever()
";

fn deploy(cluster: &mut Cluster, sections: &str) -> Run {
    let folder = shop(cluster, SERVE, sections);
    cluster.ctl(&["deploy", &folder])
}

#[track_caller]
fn assert_clean(deployed: Run) {
    let deployed = deployed.expect(0);
    assert!(!deployed.says("fix:") && !deployed.says("not checked"), "{deployed}");
}

// test: slice
#[test]
fn a_migration_that_misses_the_database_is_reported() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let finding = "the release command uses the SQLite database \"var/store\"";
    deploy(&mut cluster, MIGRATE_SQLITE).expect(0).saying(&format!("warning: {finding}"));
    let stopped = deploy(&mut cluster, &format!("{MIGRATE_SQLITE}check = true")).expect(1);
    stopped.saying(&format!("error: {finding}")).saying("add \"var\" to [volume] dirs");
    assert_eq!(cluster.app("shop").release, 1);
    assert_clean(deploy(&mut cluster, &format!("{MIGRATE_SQLITE}check = false")));

    let sections = "[db]\n[env]\nPLAIN = { from = 'DATABASE_URL' }\n\
        DATABASE_URL = { from = 'DATABASE_URL', scheme = 'postgresql+psycopg' }\n\
        [release]\ncheck = true\ncommand = ";
    deploy(&mut cluster, &format!("{sections}'true'")).expect(1).saying("[db] has no tables");
    let migrate = r#"'psql "$PLAIN" -c "CREATE TABLE t (n int)"'"#;
    assert_clean(deploy(&mut cluster, &format!("{sections}{migrate}")));
    let schemes = shell(&cluster, "shop", "echo ${DATABASE_URL%%:*} ${PLAIN%%:*}");
    assert_eq!(schemes, "postgresql+psycopg postgres\n");
}

// test: slice
#[test]
fn every_node_warns_about_files_that_were_just_written() {
    let mut cluster = Cluster::builder().nodes(2).start();
    let folder = shop(&mut cluster, "/usr/bin/python3 app.py", "instances = 1");
    fs::write(format!("{folder}/app.py"), WRITER).unwrap();
    assert_clean(cluster.ctl(&["deploy", &folder]));
    until("the app has written", SOON, || {
        http::get(cluster.http("n1"), "shop.test", "/write").ok().filter(|it| it.status == 200)
    });
    for node in ["n1", "n2"] {
        let planned = cluster.ctl_of(node, &["env", "set", "shop", "A=1", "--dry-run"]);
        assert!(!planned.saying(": a, b, c").says("shop.sqlite3"), "the database is not discarded");
    }
    eventually("the doctor names the database", SOON, || {
        cluster.ctl(&["doctor"]).says("[volume] dirs = [\"var/db\"]")
    });
    fs::write(format!("{folder}/new"), "").unwrap();
    cluster.ctl(&["deploy", &folder]).expect(0).saying("warning: shop has written 3 files");
    assert_clean(cluster.ctl(&["env", "set", "shop", "A=1"]));
}

// test: slice
#[test]
fn a_release_whose_pages_would_fail_is_stopped() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let write = |folder: &str, name, text| fs::write(format!("{folder}/{name}"), text).unwrap();
    let folder = shop(&mut cluster, "/usr/bin/python3 app.py", "[release]\ncheck = true");
    write(&folder, "app.py", REDIRECTS_TO_ERROR);
    cluster.ctl(&["deploy", &folder]).expect(1).saying("GET /login returned an error message");
    let folder = shop(&mut cluster, SERVE, "[release]\ncheck = true");
    write(&folder, "index.html", "<script src='unbuilt.js'></script>");
    cluster.ctl(&["deploy", &folder]).expect(1).saying("such as /unbuilt.js, returned 404");
    write(&folder, "manage.py", "import django_absent");
    cluster
        .ctl(&["deploy", &folder])
        .expect(1)
        .saying("error: the Django settings were not checked");

    let site = "domain = 'site.test'\n[build]\ncommand = 'true'\n[release]\ncheck = true\n\
        [static]\ndir = '.'";
    let folder = app(&mut cluster, "site", site);
    write(&folder, "package.json", "{}");
    write(&folder, "a.js", "fetch(import.meta.env.VITE_API)");
    write(&folder, "index.html", "<script src='/site/a.js'></script>");
    write(&folder, "values", "VITE_API=/api");
    cluster.ctl(&["deploy", &folder]).expect(2).saying("not set: VITE_API");
    let values = format!("{folder}/values");
    let with_values = ["deploy", &folder, "--env-file", &values];
    cluster.ctl(&with_values).expect(1).saying("such as /site/a.js");
    write(&folder, "index.html", "<script src='/a.js'></script>");
    assert_clean(cluster.ctl(&with_values));
    assert_clean(cluster.ctl(&["deploy", &folder]));
    write(&folder, "index.html", "<img src='logo.png'>");
    let warning = "warning: the pages load files that are not served: /logo.png";
    cluster.ctl(&["deploy", &folder]).expect(0).saying(warning);
}

// test: slice
#[test]
fn the_named_page_must_be_served_with_its_assets() {
    let mut cluster = Cluster::builder().nodes(1).start();
    let mut deploy = |page: &str| {
        let sections = format!("[static]\ndir = 'assets'\n[release]\ncheck = true\n{page}");
        let folder = shop(&mut cluster, "/usr/bin/python3 app.py", &sections);
        fs::create_dir_all(format!("{folder}/assets")).unwrap();
        fs::write(format!("{folder}/assets/a.css"), "").unwrap();
        fs::write(format!("{folder}/.gitignore"), "/assets/built.css").unwrap();
        fs::write(format!("{folder}/app.py"), CATCH_ALL).unwrap();
        cluster.ctl(&["deploy", &folder])
    };
    deploy("page = '/'").expect(1).saying("GET / returned 404");
    deploy("page = '/empty'").expect(1).saying("an empty page");
    deploy("page = '/unstyled'").expect(1).saying("/static/gone.css, are not served");
    deploy("page = '/menu'").expect(1).saying("GET /failing returned 500");
    deploy("page = '/misplaced'").expect(1).saying("/css/a.min.css, are not served");
    deploy("page = '/fonts'").expect(1).saying("/static/gone.css, are not served");
    deploy("page = '/ignored'").expect(1).saying("/static/built.css, are not served");
    deploy("page = '/escaped'").expect(1).saying("/static/a%20b.css, are not served");
    deploy("page = '/ok'").expect(0);
    deploy("page = '/leftover'").expect(0);
    // The links of an app that has served are not followed, and an API needs no page.
    deploy("page = '/menu'").expect(0);
    deploy("").expect(0);
}

/// Deploys a project in `tests/clients/settings`. Its defaults are all wrong for production.
fn deploy_project(cluster: &mut Cluster, project: &str, sections: &str) -> Run {
    let folder = shop(cluster, &format!("{SERVE} # shop.wsgi"), sections);
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/settings").join(project);
    run(Command::new("cp").arg("-rT").arg(source).arg(&folder), SOON).expect(0);
    cluster.ctl(&["deploy", &folder])
}

// test: long
#[test]
fn django_rails_and_laravel_report_their_effective_settings() {
    let packages = ["/var/lib/dpkg/info/ruby-rails.list", "/usr/share/php/Illuminate/Foundation"];
    let absent = packages.into_iter().find(|path| !Path::new(path).exists());
    if skipped(clients::missing()) || skipped(absent.map(|path| format!("{path} is missing"))) {
        return;
    }
    // The app's user may be unable to reach the repository.
    let libraries = tempfile::tempdir().unwrap();
    let copy = r#"cd "$0"/lib/*/site-packages && cp -a django asgiref sqlparse "$1" &&
        chmod -R a+rX "$1""#;
    let (mut sh, python) = (Command::new("sh"), clients::installed("python"));
    run(sh.args(["-c", copy]).arg(python).arg(libraries.path()), SOON).expect(0);
    let env = format!("[env]\nPYTHONPATH = {:?}\nRAILS_ENV = 'production'\n", libraries.path());

    let mut cluster = Cluster::builder().nodes(1).start();
    let projects = [
        ("django", "shop/settings.py", "environment variables: SHOP_DEBUG"),
        ("rails", "config/application.rb", "config.hosts"),
        ("laravel", "config/app.php", "APP_DEBUG"),
    ];
    for (project, source, advice) in projects {
        deploy_project(&mut cluster, project, &env)
            .expect(0)
            .saying("warning: the app uses the SQLite database \"data/shop.db\"")
            .saying("warning: debug mode is on")
            .saying(&format!("warning: the secret key is in {source:?}"))
            .saying("warning: the app rejects requests for shop.test")
            .saying("add \"data/uploads\" to [files] dirs")
            .saying(advice);
    }
    let corrected = format!(
        "[release]\ncheck = true\n[volume]\ndirs = ['data']\n\
         {env}SHOP_DEBUG = 'no'\nSHOP_HOSTS = 'shop.test'\nSHOP_SECRET_KEY = "
    );
    for (project, ..) in projects {
        assert_clean(deploy_project(&mut cluster, project, &format!("{corrected}'private'")));
    }
    let random = deploy_project(&mut cluster, "django", &format!("{corrected}''"));
    random.expect(1).saying("error: the secret key differs in each process");
}
