//! Runs Debian's WordPress with nginx, php-fpm and MariaDB as a Compose project. It is deployed under load, while a
//! cron job dumps its database with `docker exec`.

use std::{
    fs,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering},
        mpsc::{self, Receiver, RecvTimeoutError},
    },
    thread,
    time::Duration,
};

use postroad_test_support::{
    debian::debian_root,
    engines::{EngineEnv, engine::compose_tool, image::Image},
    hosts::CommandOutput,
    programs,
};
use serde_json::json;

/// `php` and `php8.2-fpm` are listed because apt would otherwise install the Apache module for WordPress.
const PACKAGES: &str = "mariadb-client,mariadb-server-core,nginx,php,php-mysql,php-xml,php8.2-fpm,wordpress,\
                        wordpress-theme-twentytwentythree";

/// `php` has a writable mount and no health check, as in most WordPress projects.
const PROJECT: &str = "services:
  db:
    image: mariadb:10
    restart: unless-stopped
    volumes: ['database:/data']
    healthcheck: { test: [CMD, mariadb, wordpress, -e, 'select 1'], interval: 5s, start_period: 2m }
  php:
    image: wordpress:VERSION
    restart: unless-stopped
    volumes: ['uploads:/var/lib/wordpress/wp-content/uploads']
    depends_on: { db: { condition: service_healthy } }
    deploy: { update_config: { order: start-first } }
  nginx:
    image: nginx:1
    restart: unless-stopped
    volumes: ['./nginx.conf:/etc/nginx/nginx.conf:ro']
    depends_on: [php]
volumes:
  database:
  uploads:
";

/// The command of a job in root's crontab. It uses the name that Compose gives the database container.
const CRON_COMMAND: &str = "docker exec blog-db-1 mariadb-dump --single-transaction wordpress >blog.sql";

/// This nginx resolves `php` only once, on startup. Its buffers are large because, if a response fills them, an old
/// worker of nginx 1.22 may exit in the middle of that response, even without Postroad.
const NGINX: &str = "user www-data;
events {}
http {
    access_log off;
    fastcgi_buffer_size 128k;
    fastcgi_buffers 4 128k;
    server {
        listen 80;
        root /usr/share/wordpress;
        index index.php;
        location ~ [.]php$ { include fastcgi.conf; fastcgi_pass php:9000; }
    }
}
";

/// `mariadb-install-db` leaves an existing database unchanged.
const MARIADB: &str = "install -d -o nobody /run/mysqld
mariadb-install-db --user=nobody --datadir=/data --skip-test-db --force
exec mariadbd --user=nobody --datadir=/data --skip-name-resolve --init-file=/accounts.sql";

const ACCOUNTS: &str = "create database if not exists wordpress;
create user if not exists wordpress identified by 'press';
grant all on wordpress.* to wordpress;
";

/// The start is slow enough that any downtime cannot fall between two requests.
const PHP_FPM: &str = "sleep 5; exec php-fpm8.2 --nodaemonize --fpm-config /fpm.conf";

const POOL: &str = "[global]
error_log = /proc/self/fd/2
[www]
user = www-data
group = www-data
listen = 9000
pm = static
pm.max_children = 4
";

/// Debian's `wp-config.php` reads this file, and uses `wordpress` as the name of the database and of its user.
const CONFIG: &str = "<?php
define('DB_HOST', 'db');
define('DB_PASSWORD', 'press');
define('DISABLE_WP_CRON', true);
define('WPMU_PLUGIN_DIR', '/srv');
";

/// This plugin prints the version on each page, and stops WordPress from sending requests and mail.
const PLUGIN: &str = "<?php
add_action('wp_footer', fn() => print('blog version VERSION'));
add_filter('pre_http_request', fn() => new WP_Error('offline', 'The host has no route out.'));
add_filter('pre_wp_mail', '__return_false');
";

const INSTALLATION: &str =
    "weblog_title=Blog&user_name=editor&admin_password=quill&admin_password2=quill&admin_email=editor@example.org";

/// The XML-RPC call that WordPress's own apps use to publish a post.
const NEW_POST: &str = "<methodCall><methodName>wp.newPost</methodName><params>
<param><value><int>1</int></value></param>
<param><value><string>editor</string></value></param>
<param><value><string>quill</string></value></param>
<param><value><struct>
<member><name>post_title</name><value><string>TITLE</string></value></member>
<member><name>post_status</name><value><string>publish</string></value></member>
</struct></value></param>
</params></methodCall>";

/// The time between two rounds of the reader, the editor and the cron job.
const PAUSE: Duration = Duration::from_millis(200);

/// The site, and how often its reader, its editor and its cron job have succeeded.
struct Blog {
    env: EngineEnv,
    pages: AtomicUsize,
    posts: AtomicUsize,
    dumps: AtomicUsize,
    failures: Mutex<Vec<String>>,
}

/// One round of the reader, the editor or the cron job.
type Step = fn(&Blog) -> Result<(), String>;

fn load_images(env: &EngineEnv) {
    let debian = Image::of_root("debian:1", fs::read(debian_root(PACKAGES)).unwrap());
    env.load(&debian.renamed("mariadb:10").layer(&[("/accounts.sql", ACCOUNTS)]).script(MARIADB));
    // The official nginx and php-fpm images use this stop signal.
    let server = debian.set("StopSignal", json!("SIGQUIT"));
    env.load(&server.renamed("nginx:1").script("exec nginx -g 'daemon off;'"));
    for (version, pool) in [("1", POOL), ("2", POOL), ("bad", "[www]\n")] {
        let plugin = PLUGIN.replace("VERSION", version);
        let files =
            [("/fpm.conf", pool), ("/etc/wordpress/config-default.php", CONFIG), ("/srv/blog.php", plugin.as_str())];
        env.load(&server.renamed(&format!("wordpress:{version}")).layer(&files).script(PHP_FPM));
    }
}

/// No title is a prefix of another.
fn title(number: usize) -> String {
    format!("Letter {number} from the harbour")
}

impl Blog {
    fn start_host() -> Option<Self> {
        programs::find(&["curl", "mmdebstrap"])?;
        compose_tool()?;
        let mut env = EngineEnv::new(1)?;
        env.configure(0, "[http]\nlisten = \"0.0.0.0:80\"\n");
        env.start_fleet();
        load_images(&env);
        Some(Self {
            env,
            pages: AtomicUsize::new(0),
            posts: AtomicUsize::new(0),
            dumps: AtomicUsize::new(0),
            failures: Mutex::default(),
        })
    }

    /// Runs `workload VERB` with the project's files, in which `php` has this version.
    fn deploy(&self, verb: &str, version: &str, flags: &str) -> CommandOutput {
        let directory = self.env.hosts.path("blog");
        let file = directory.join("compose.yaml");
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join("nginx.conf"), NGINX).unwrap();
        fs::write(&file, PROJECT.replace("VERSION", version)).unwrap();
        let mut output = self.env.hosts.cli(0, &format!("workload {verb} blog --compose {} {flags}", file.display()));
        if output.exit != 0 {
            output.text += &self.env.logs();
        }
        output
    }

    /// Sends a request through the ingress, as a POST if it has a body. The response must contain `expected`.
    fn request(&self, path: &str, body: Option<&str>, expected: &str) -> Result<(), String> {
        let mut curl = self.env.engine(0).command("curl");
        curl.args(["-sS", "--fail-with-body", "--max-time", "60", "--noproxy", "*", "-H", "Host: blog.test"]);
        if let Some(body) = body {
            curl.args(["--data-raw", body]);
        }
        let output = curl.arg(format!("http://127.0.0.1{path}")).output().unwrap();
        let response = String::from_utf8_lossy(&output.stdout);
        if output.status.success() && response.contains(expected) {
            return Ok(());
        }
        Err(format!("{path} omits {expected:?}: {} {response:.2000}", String::from_utf8_lossy(&output.stderr)))
    }

    fn install(&self) {
        let installer = "/wp-admin/install.php";
        self.env.eventually("the installer responds", || self.request(installer, None, "weblog_title").is_ok());
        self.request(&format!("{installer}?step=2"), Some(INSTALLATION), "Success!").unwrap();
    }

    fn read_page(&self) -> Result<(), String> {
        self.request("/", None, "blog version")
    }

    /// A successful response has the post's id as its parameter, and a fault has no parameters.
    fn publish_post(&self) -> Result<(), String> {
        let call = NEW_POST.replace("TITLE", &title(self.posts.load(Ordering::Relaxed)));
        self.request("/xmlrpc.php", Some(&call), "<params>")
    }

    /// The dump must contain every post that WordPress acknowledged before the dump started.
    fn run_cron_line(&self) -> Result<(), String> {
        let engine = self.env.engine(0);
        let published = self.posts.load(Ordering::Relaxed);
        let output = engine.command("sh").args(["-c", CRON_COMMAND]).output().unwrap();
        if !output.status.success() {
            return Err(format!("the cron line has failed: {}", String::from_utf8_lossy(&output.stderr)));
        }
        let bytes = fs::read(engine.path("blog.sql")).unwrap();
        let dump = String::from_utf8_lossy(&bytes);
        match (0..published).map(title).find(|post| !dump.contains(post.as_str())) {
            Some(post) => Err(format!("a dump is missing {post:?}")),
            None => Ok(()),
        }
    }

    /// Repeats a step until the sender of `end` is dropped.
    fn repeat(&self, step: Step, successes: &AtomicUsize, end: &Receiver<()>) {
        while end.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
            match step(self) {
                Ok(()) => _ = successes.fetch_add(1, Ordering::Relaxed),
                Err(failure) => self.failures.lock().unwrap().push(failure),
            }
        }
    }

    fn counts(&self) -> [usize; 3] {
        [&self.pages, &self.posts, &self.dumps].map(|count| count.load(Ordering::Relaxed))
    }

    /// Whether each step has completed a full round since `before`. The first round to finish may have started earlier.
    fn has_worked_since(&self, before: [usize; 3]) -> bool {
        self.counts().into_iter().zip(before).all(|(count, earlier)| count >= earlier + 2)
    }

    #[track_caller]
    fn assert_no_failure(&self) {
        let failures = self.failures.lock().unwrap().clone();
        assert!(failures.is_empty(), "{failures:#?}\n{}", self.env.logs());
    }

    /// Waits until only this version is running, under Compose's names, and each step has succeeded with it.
    #[track_caller]
    fn settle(&self, version: &str) {
        let names = ["blog-db-1", "blog-nginx-1", "blog-php-1"];
        self.env.eventually("each service has one container", || self.env.engine(0).running() == names);
        let before = self.counts();
        self.env.eventually("pages, posts and dumps continue", || {
            self.assert_no_failure();
            self.has_worked_since(before)
        });
        self.request("/", None, &format!("blog version {version}")).unwrap();
    }

    fn pid(&self, service: &str) -> u64 {
        self.env.engine(0).inspect(&format!("blog-{service}-1"))["State"]["Pid"].as_u64().unwrap()
    }
}

#[test]
fn wordpress_is_deployed_without_a_failed_request_while_cron_dumps_its_database() {
    let Some(blog) = Blog::start_host() else { return };
    blog.deploy("add", "1", "--on ams-1 --service nginx --port 80 --url http://blog.test --prove-after 10").done();
    blog.env.hosts.cli(0, "workload wait blog --timeout 300").done();
    blog.install();
    // Publish one post first, so that every dump contains at least one.
    blog.publish_post().unwrap();
    blog.posts.store(1, Ordering::Relaxed);

    let blog = &blog;
    let steps: [(Step, &AtomicUsize); 3] =
        [(Blog::read_page, &blog.pages), (Blog::publish_post, &blog.posts), (Blog::run_cron_line, &blog.dumps)];
    thread::scope(|scope| {
        // The steps stop when these senders are dropped, which also happens after a panic.
        let mut senders = Vec::new();
        for (step, successes) in steps {
            let (sender, receiver) = mpsc::channel();
            scope.spawn(move || blog.repeat(step, successes, &receiver));
            senders.push(sender);
        }
        blog.settle("1");
        let unchanged = [blog.pid("db"), blog.pid("nginx")];

        let before = blog.counts();
        blog.deploy("set", "2", "--timeout 300").done();
        blog.assert_no_failure();
        assert!(blog.has_worked_since(before), "a step made no progress: {before:?}, then {:?}", blog.counts());
        blog.settle("2");

        let php = blog.pid("php");
        let bad = blog.deploy("set", "bad", "--timeout 300");
        assert_eq!(bad.json["data"]["rollout"]["state"], "rolled-back", "{}", bad.text);
        blog.settle("2");
        assert_eq!(blog.pid("php"), php, "the old container should keep serving while the new one fails to start");
        assert_eq!([blog.pid("db"), blog.pid("nginx")], unchanged);
        drop(senders);
    });
    blog.assert_no_failure();
}
