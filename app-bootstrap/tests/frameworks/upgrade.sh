#!/bin/sh
# Migrates $DATABASE_URL with a Django or Alembic project in the current directory, whose files call the Python client.
#
# upgrade.sh TOOL create APPLIED VERSION...   creates the project, with one file for each schema version. The database
#                                             counts as having applied the first APPLIED files.
# upgrade.sh TOOL add                         adds a file for the current version.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
export PYTHONPATH="$here/../../../shared-contract/clients/python" PYTHONDONTWRITEBYTECODE=1
tool=$1

django_create() {
    django-admin startproject config .
    python manage.py startapp shop
    cat >>config/settings.py <<END
INSTALLED_APPS += ["shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "$PGDATABASE"}}
END
}
django_generate() { countersign migrate --sql django --packaged ${previous:+--after "shop.$previous"}; }
django_pretend() { python manage.py migrate --fake shop; }
django_migrate() { python manage.py migrate shop; }

alembic_create() {
    alembic init shop
    mv shop/versions shop/migrations
    sed -i -e "s|^sqlalchemy.url = .*|sqlalchemy.url = postgresql+psycopg://${DATABASE_URL#*://}|" \
        -e '/^script_location/a version_locations = shop/migrations' alembic.ini
}
alembic_generate() { countersign migrate --sql alembic --packaged ${previous:+--after "$previous"}; }
alembic_pretend() { alembic stamp head; }
alembic_migrate() { alembic upgrade head; }

if [ "$2" = add ]; then
    previous=$(cat latest)
    "${tool}_generate" >shop/migrations/current.py
else
    applied=$3 previous=
    shift 3
    "${tool}_create"
    for version in "$@"; do
        # A release's file differs from today's only in its version.
        name=countersign_00$version
        "${tool}_generate" |
            sed -E -e "s/(MigrateOutbox|alembic_upgrade)\([0-9]+\)/\1($version)/" \
                -e "s/^revision = .*/revision = '$name'/" >"shop/migrations/$name.py"
        previous=$name applied=$((applied - 1))
        [ "$applied" != 0 ] || "${tool}_pretend"
    done
    echo "$previous" >latest
fi
"${tool}_migrate"
