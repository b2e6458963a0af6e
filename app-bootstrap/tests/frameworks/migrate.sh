#!/bin/sh
# Usage: migrate.sh [--packaged] django|flyway|alembic DRIVER|alembic-offline
# Creates a project of that tool in the current directory, and installs the schema in $DATABASE_URL with it. The tool
# runs a migration before and after ours, and the later one records the settings that it finds. Django, and
# Alembic with psycopg, first migrate a SQLite database up and down.
set -eu
here=$(cd "$(dirname "$0")" && pwd)
packaged=
if [ "$1" = --packaged ]; then
    packaged=$1
    shift
    export PYTHONPATH="$here/../../../shared-contract/clients/python" PYTHONDONTWRITEBYTECODE=1
fi
before='CREATE TABLE before_countersign (id integer)'
after="CREATE TABLE after_countersign AS SELECT current_setting('lock_timeout') AS lock_timeout"

if [ "$1" = flyway ]; then
    mkdir sql
    echo "$before;" >sql/V1__before.sql
    countersign migrate --sql flyway >sql/V2__countersign.sql
    echo "$after;" >sql/V3__after.sql
    exec mvn --batch-mode --quiet -f "$here/pom.xml" flyway:migrate "-Dflyway.locations=filesystem:$PWD/sql" \
        -Dflyway.group=true "-Dflyway.url=jdbc:postgresql://${DATABASE_URL##*@}" "-Dflyway.user=$PGUSER" \
        "-Dflyway.password=$PGPASSWORD"
fi

case $1 in
django)
    django-admin startproject config .
    python manage.py startapp shop
    cat >>config/settings.py <<EOF
INSTALLED_APPS += ["shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "$PGDATABASE"}}
EOF
    migration() {
        printf 'from django.db import migrations\nclass Migration(migrations.Migration):\n'
        printf '    dependencies = [%s]\n    operations = [migrations.RunSQL("%s", "")]\n' "$1" "$2"
    }
    migration '' "$before" >shop/migrations/0001_before.py
    countersign migrate --sql django --after shop.0001_before ${packaged:+"$packaged"} >shop/migrations/0002_countersign.py
    cat >on_sqlite.py <<EOF
from config.settings import *
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "test.db"}}
EOF
    python manage.py migrate --settings on_sqlite shop
    python manage.py migrate --settings on_sqlite shop zero
    migration '("shop", "0002_countersign")' "$after" >shop/migrations/0003_after.py
    python manage.py migrate
    ;;
alembic*)
    driver=${2:-psycopg} template=generic
    [ "$driver" != asyncpg ] || template=async
    alembic init --template "$template" migrations
    use() { sed -i "s|^sqlalchemy.url = .*|sqlalchemy.url = $1|" alembic.ini; }
    migration() {
        printf 'from alembic import op\nrevision = "%s"\ndown_revision = %s\n' "$1" "$2"
        printf 'def upgrade() -> None:\n    op.execute("%s")\n' "$3"
    }
    migration before None "$before" >migrations/versions/before.py
    countersign migrate --sql alembic --after before ${packaged:+"$packaged"} >migrations/versions/countersign.py
    if [ "${2:-}" = psycopg ]; then
        use sqlite:///test.db
        alembic upgrade head
        alembic downgrade before
    fi
    use "postgresql+$driver://${DATABASE_URL#*://}"
    head=$(alembic heads)
    migration after "\"${head%% *}\"" "$after" >migrations/versions/after.py
    if [ "$1" = alembic ]; then
        alembic upgrade head
    else
        alembic upgrade head --sql >upgrade.sql
        psql --no-psqlrc --quiet -v ON_ERROR_STOP=1 -f upgrade.sql
    fi
    ;;
esac
