#!/bin/sh
# Serves ./public on $HOST:$PORT with nginx and php-fpm, as a single server does. State is in $HOME.
set -eu

cat >"$HOME/fpm.conf" <<END
[global]
error_log = $HOME/fpm.log
[app]
listen = $HOME/fpm-$$.sock
pm = static
pm.max_children = 2
clear_env = no
php_value[session.save_path] = $HOME
END

cat >"$HOME/nginx.conf" <<END
daemon off;
master_process off;
pid $HOME/nginx.pid;
events {}
http {
    include /etc/nginx/mime.types;
    access_log off;
    server {
        listen $HOST:$PORT;
        root $PWD/public;
        client_max_body_size 64m;
        index index.php;
        try_files \$uri \$uri/ /index.php?\$query_string;
        # Rung deliberately adds these to uploads; see docs/reference/php.md.
        location /uploads/ {
            add_header Cache-Control no-cache;
            add_header Content-Security-Policy sandbox;
            add_header X-Content-Type-Options nosniff;
        }
        location ~ \.php\$ {
            include /etc/nginx/fastcgi.conf;
            fastcgi_pass unix:$HOME/fpm-$$.sock;
        }
    }
}
END

# php-fpm leaves the process group, so it follows its parent instead.
set -- /usr/sbin/php-fpm*
setpriv --pdeathsig TERM "$1" --nodaemonize --allow-to-run-as-root --fpm-config "$HOME/fpm.conf" &
while [ ! -S "$HOME/fpm-$$.sock" ]; do
    kill -0 $!
    sleep 0.02
done
exec /usr/sbin/nginx -e stderr -c "$HOME/nginx.conf"
