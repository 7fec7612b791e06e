#!/usr/bin/env bash
# Runs Django's tests on its newest release, which needs a recent Python: newest_django.sh LIBRARY_DIRECTORY PYTHON
set -euo pipefail
python=${2:?usage: newest_django.sh LIBRARY_DIRECTORY PYTHON}
ONCEFLIGHT_LIBRARY=$(realpath "$1")/libonceflight.so
export ONCEFLIGHT_LIBRARY
cd "$(dirname "$0")/../.."
environment=${CARGO_TARGET_DIR:-target}/newest-django
pip=("$environment/bin/pip" install -q --disable-pip-version-check --no-compile)

# Several test files compare Django with the other frameworks.
others=(
    pytest djangorestframework 'psycopg[binary]' mysqlclient gunicorn gevent uvicorn httpx httpx2 fastapi
    python-multipart flask flask-login flask-sqlalchemy
)
"$python" -m venv --clear "$environment"
# Django is installed first and then pinned, because pip would choose an older one to satisfy another package.
"${pip[@]}" django
version=$("$environment/bin/django-admin" --version)
echo "Django $version"
"${pip[@]}" "django==$version" "${others[@]}"

status=0
run_tests() {
    echo "$*"
    "$environment/bin/pytest" -q --tb=short "ffi-tests/python/$1" "${@:2}" || status=1
}
for database in sqlite postgres mysql; do
    run_tests django_cases.py --django-database=$database
done
for file in test_{django,django_host,django_races}.py; do
    run_tests "$file"
done
for file in test_{accounts,credentials,framework_conformance,incomplete_bodies,paid_carts,route_key_cookies}.py; do
    run_tests "$file" -k django
done
exit $status
