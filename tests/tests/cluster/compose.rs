//! Two commands turn a Compose project into a site that survives the loss of its primary's node.

use std::time::Duration;

use rung_tests::images::{copy_program, write_file};
use rung_tests::{Cluster, eventually, http, run};

use crate::db_operations::wait_promotable;
use crate::durable_redis::{self, APP};

const TIMEOUT: Duration = Duration::from_secs(300);
const COMPOSE: &str = r#"
x-app: &app
  build: .
  environment: { DB: "postgresql://shop:example@db/shop", JOBS: "redis://redis:6379/1" }
services:
  web: { <<: *app, command: perl /web.pl, ports: ["80:8000"] }
  worker: { <<: *app, command: sh /worker.sh }
  migrate:
    <<: *app
    command: sh -c 'psql $$DB -c "CREATE TABLE orders (id int PRIMARY KEY, done bool)"'
  db: { image: "postgres:15", environment: { POSTGRES_PASSWORD: example } }
  redis: { image: redis }
"#;
/// `/N` stores an order and its job. `/` counts the completed orders and the jobs.
const WEB: &str = r#"
socket(S, 2, 1, 0) && bind(S, pack("SnNx8", 2, 8000, 0)) && listen(S, 64) or die $!;
$SIG{PIPE} = "IGNORE"; $SIG{TERM} = sub { exit };
while (accept(C, S)) {
    sysread(C, $_, 8192) or next;
    ($id) = m{^GET /(\d+)};
    $stored = $id && !system(qq{psql \$DB -c "INSERT INTO orders VALUES ($id) ON CONFLICT DO NOTHING"})
        && `redis-cli -u \$JOBS sadd jobs $id` =~ /^\d/;
    $body = $stored ? "stored" : `psql \$DB -Atc "SELECT count(done) FROM orders"; redis-cli -u \$JOBS scard jobs`;
    syswrite(C, "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: " . length($body) . "\r\n\r\n$body");
    close C;
}
"#;
const WORKER: &str = r#"
trap exit TERM
while sleep 1; do
    ids=$(redis-cli -u "$JOBS" -d , smembers jobs)
    psql "$DB" -qc "UPDATE orders SET done = true WHERE done IS NULL AND id = ANY('{$ids}')"
done
"#;

#[test]
fn a_compose_project_loses_nothing_with_the_node_of_its_primary() {
    let mut cluster = Cluster::builder().nodes(3).start();
    let (folder, bin) = (cluster.new_folder(), "/usr/lib/postgresql/15/bin");
    let (root, psql) = (folder.join("root"), format!("{bin}/psql"));
    for program in ["/bin/sh", "/bin/sleep", "/bin/perl", "/bin/redis-cli", psql.as_str()] {
        copy_program(&root, program);
    }
    write_file(&root, "web.pl", WEB);
    write_file(&root, "worker.sh", WORKER);
    write_file(&folder, "Dockerfile", &format!("FROM scratch\nENV PATH=/bin:{bin}\nCOPY root /\n"));
    write_file(&folder, "compose.yaml", COMPOSE);
    let path = folder.to_str().unwrap();
    for arguments in [&["init", path, "--name", APP][..], &["deploy", path][..]] {
        run(cluster.ctl_command("n1", arguments).env("RUNG_ENGINE", "buildah"), TIMEOUT).expect(0);
    }

    cluster.wait_serving(APP, 2);
    durable_redis::primary(&cluster);
    let primary = cluster.primary(APP, &[]);
    let survivors: Vec<_> = cluster.running().into_iter().filter(|it| *it != primary).collect();
    survivors.iter().for_each(|node| wait_promotable(&cluster, node, APP));
    let expect = |cluster: &Cluster, path: &str, body: &str| {
        eventually(&format!("{path} returns {body:?}"), TIMEOUT, || {
            let get = |node: &String| http::get(cluster.http(node), "hello.test", path);
            cluster.running().iter().any(|node| get(node).is_ok_and(|it| it.text() == body))
        });
    };
    (1..=10).for_each(|id| expect(&cluster, &format!("/{id}"), "stored"));
    cluster.kill(&primary);
    (11..=15).for_each(|id| expect(&cluster, &format!("/{id}"), "stored"));
    expect(&cluster, "/", "15\n15\n");
}
