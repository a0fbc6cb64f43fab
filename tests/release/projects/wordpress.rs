//! Debian's WordPress with nginx, php-fpm and MariaDB as a Compose project: it is deployed under requests, while a
//! cron line dumps its database by `docker exec`.
