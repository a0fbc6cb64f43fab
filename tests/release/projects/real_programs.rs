//! Tests Django, PostgreSQL, Redis and an uploads directory under write load, in images built from Debian packages.

use std::{
    collections::BTreeSet,
    fs,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, sleep},
    time::Duration,
};

use postroad_test_support::{
    debian::debian_root,
    deploys::get,
    engines::{EngineEnv, engine::compose_tool, image::Image},
    programs,
};
use serde_json::{Value, json};

const PACKAGES: &str = "gunicorn,postgresql,python3-django,python3-psycopg2,python3-redis,redis-server";

/// The port that the project publishes.
const PORT: u16 = 8080;

/// `/write/N` responds once all three stores have the number, and `/read` lists the numbers that are in all three.
const APPLICATION: &str = "import os, django, redis
from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.http import HttpResponse
from django.urls import path
database = {'ENGINE': 'django.db.backends.postgresql', 'NAME': 'postgres', 'USER': 'postgres', 'HOST': 'db'}
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=['*'], SECRET_KEY='test', DATABASES={'default': database},
    MIDDLEWARE=['django.middleware.common.CommonMiddleware'])
def write(request, number):
    connection.cursor().execute('insert into notes values (%s)', [number])
    redis.Redis('cache').sadd('notes', number)
    with open(f'/uploads/{number}', 'w') as upload:
        os.fsync(upload.fileno())
    return HttpResponse('stored')
def read(request):
    cursor = connection.cursor()
    cursor.execute('select number from notes')
    numbers = {row[0] for row in cursor} & set(map(int, redis.Redis('cache').smembers('notes')))
    return HttpResponse(' '.join(map(str, numbers & set(map(int, os.listdir('/uploads'))))))
urlpatterns = [path('write/<int:number>', write), path('read', read), path('', lambda _: HttpResponse(open('/version').read()))]
application = get_wsgi_application()
";

/// Like the official image, this creates a database if its volume is empty.
const POSTGRES: &str = "export PATH=$(echo /usr/lib/postgresql/*/bin):$PATH; chown postgres /data; chmod 700 /data
as='setpriv --reuid postgres --regid postgres --clear-groups'
[ -e /data/PG_VERSION ] || { $as initdb -D /data; echo 'host all all all trust' >>/data/pg_hba.conf; }
exec $as postgres -D /data -h '*' -k /tmp";

/// `cache` uses the anonymous volume of its image.
const PROJECT: &str = "services:
  db:
    image: postgres:15
    restart: unless-stopped
    volumes: ['database:/data']
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 1s, start_period: 2m }
  cache:
    image: redis:7
    restart: unless-stopped
  migrate:
    image: postgres:15
    command: psql -h db -U postgres -c 'create table if not exists notes (number integer)'
    depends_on: { db: { condition: service_healthy } }
  web:
    image: WEB
    restart: unless-stopped
    ports: ['8080:80']
    volumes: ['./uploads:/uploads']
    depends_on: { migrate: { condition: service_completed_successfully }, cache: { condition: service_started } }
volumes:
  database:
";

/// The results observed by a client that writes continuously.
#[derive(Default)]
struct Writes {
    acknowledged: BTreeSet<u64>,
    failed: usize,
}

fn load_images(env: &EngineEnv) {
    let debian = Image::of_root("debian:1", fs::read(debian_root(PACKAGES)).unwrap());
    let volume = json!({ "/data": {} });
    env.load(&debian.renamed("postgres:15").script(POSTGRES).set("StopSignal", json!("SIGINT")));
    let redis = "exec redis-server --dir /data --appendonly yes --appendfsync always --protected-mode no";
    env.load(&debian.renamed("redis:7").script(redis).set("Volumes", volume));
    for (version, application) in [("1", APPLICATION), ("2", APPLICATION), ("bad", "import absent\n")] {
        let web = debian.renamed(&format!("shop:{version}")).layer(&[("/shop.py", application), ("/version", version)]);
        env.load(&web.script("exec gunicorn --bind 0.0.0.0:80 shop"));
    }
}

fn write_project(env: &EngineEnv, image: &str) -> String {
    let path = env.hosts.path("shop/compose.yaml");
    fs::create_dir_all(env.hosts.path("shop/uploads")).unwrap();
    fs::write(&path, PROJECT.replace("WEB", image)).unwrap();
    path.display().to_string()
}

fn serves(env: &EngineEnv, version: &str) {
    let response = || env.hosts.networks().on(0, || get(PORT, "/"));
    env.eventually(&format!("version {version} serves"), || response().as_deref() == Ok(version));
}

#[test]
fn a_real_site_is_adopted_updated_rolled_back_and_rebooted_without_losing_a_write() {
    let Some(mut env) = programs::find(&["mmdebstrap"]).and(compose_tool()).and_then(|_| EngineEnv::new(1)) else {
        return;
    };
    env.start_fleet();
    load_images(&env);
    env.engine(0).run(&format!("docker-compose --file {} up --detach --pull never", write_project(&env, "shop:1")));
    serves(&env, "1");
    let process = |env: &EngineEnv| -> Value { env.engine(0).inspect("shop-db-1")["State"]["Pid"].clone() };
    let postgres = process(&env);

    let writes = Arc::new(Mutex::new(Writes::default()));
    let is_over = Arc::new(AtomicBool::new(false));
    let networks = env.hosts.networks();
    let seen = Arc::clone(&writes);
    let stops = Arc::clone(&is_over);
    let writer = thread::spawn(move || {
        networks.on(0, move || {
            for number in (0..100_000).take_while(|_| !stops.load(Ordering::Relaxed)) {
                match get(PORT, &format!("/write/{number}")) {
                    Ok(_) => _ = seen.lock().unwrap().acknowledged.insert(number),
                    Err(_) => seen.lock().unwrap().failed += 1,
                }
                sleep(Duration::from_millis(50));
            }
        });
    });
    let assert_progress = |env: &EngineEnv| {
        let before = writes.lock().unwrap().acknowledged.len();
        env.eventually("writes succeed", || writes.lock().unwrap().acknowledged.len() > before + 5);
    };
    let cli = |env: &EngineEnv, line: &str| env.hosts.cli(0, line);
    assert_progress(&env);
    cli(&env, "workload adopt shop --service web --port 80 --prove-after 3 --yes").done();
    cli(&env, "node reload").done();
    assert_progress(&env);
    assert_eq!(writes.lock().unwrap().failed, 0, "a request failed during the adoption or the reload");

    let deploy =
        |env: &EngineEnv, image| cli(env, &format!("workload set shop --compose {}", write_project(env, image)));
    deploy(&env, "shop:2").done();
    serves(&env, "2");
    let bad = deploy(&env, "shop:bad");
    assert!(bad.json["data"]["rollout"]["state"] == "rolled-back" && bad.text.contains("absent"), "{}", bad.text);
    serves(&env, "2");
    cli(&env, "workload rollback shop 1").done();
    serves(&env, "1");
    cli(&env, "node reload").done();
    assert_progress(&env);
    assert_eq!(process(&env), postgres);

    let host_name = |env: &EngineEnv| cli(env, "workload exec shop --service db -- uname -n").done()["stdout"].clone();
    let before = host_name(&env);
    env.reboot(0);
    assert_progress(&env);
    env.hosts.until(0, "workload show shop", |shown| shown["status"]["state"] == "running");
    assert_eq!(
        host_name(&env),
        before,
        "the host name should not change, because some programs use it to find their data"
    );
    cli(&env, "workload disable shop --on ams-1 --yes").done();
    assert_progress(&env);
    is_over.store(true, Ordering::Relaxed);
    writer.join().unwrap();
    let stored = env.hosts.networks().on(0, || get(PORT, "/read")).unwrap();
    let stored: BTreeSet<u64> = stored.split(' ').map(|number| number.parse().unwrap()).collect();
    assert_eq!(writes.lock().unwrap().acknowledged.difference(&stored).collect::<Vec<_>>(), [&0; 0]);
    assert_eq!(env.engine(0).running(), ["shop-cache-1", "shop-db-1", "shop-web-1"]);
}
