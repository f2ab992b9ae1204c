#!/usr/bin/env bash
# Creates a Wagtail site in the current directory, as docs/how-to/apps/wagtail.md does.
# Usage: new-site.sh CTL, with Wagtail on /usr/bin/python3's PYTHONPATH.
set -euo pipefail
/usr/bin/python3 -c 'from wagtail.bin.wagtail import main; main()' start mysite .
printf '%s\n' gunicorn 'psycopg[binary]' dj-database-url 'django-storages[s3]' >>requirements.txt
cp "$(dirname "$0")/local.py" mysite/settings/
echo "SECRET_KEY=only-for-tests-$RANDOM" >.env
"$1" init --source --name site --domain site.test
sed -i 's|^\[web\]$|&\ninstances = 2\nhealth = "/admin/login/"|' rung.toml
files='domain = "files.site.test"\npublic = ["images/", "original_images/", "avatar_images/"]'
sed -i "s|^\[files\]\$|&\n$files|" rung.toml
