# Builds two images: `--target node` for the members, and `--target operator` for the Kubernetes operator.
#
# Both run as an unprivileged user on a read-only root file system, and write only to the data directory and /tmp.
# Every package is pinned by hash in requirements/. The packages are byte-compiled during the build, because the file
# system is read-only at run time. LOGNAME is set because the user ID, which the platform may assign, has no entry in
# /etc/passwd. BASE can be any Debian image with Python >= 3.15, venv and pip.
ARG BASE=python:3.15-slim

FROM ${BASE} AS packages
ENV PIP_DISABLE_PIP_VERSION_CHECK=1 PIP_NO_CACHE_DIR=1 PIP_ROOT_USER_ACTION=ignore
WORKDIR /src
COPY requirements/build.txt requirements/node.txt requirements/
RUN python3 -m venv --without-pip /opt/build \
 && python3 -m pip --python /opt/build/bin/python install --require-hashes -r requirements/build.txt \
 && python3 -m venv --without-pip /opt/oarlock \
 && python3 -m pip --python /opt/oarlock/bin/python install --require-hashes -r requirements/node.txt

FROM packages AS operator-packages
COPY requirements/operator.txt requirements/
RUN python3 -m pip --python /opt/oarlock/bin/python install --require-hashes -r requirements/operator.txt

FROM packages AS wheel
COPY pyproject.toml README.md LICENSE ./
COPY node/ node/
COPY operator/ operator/
COPY charts/oarlock-operator/files/ charts/oarlock-operator/files/
RUN /opt/build/bin/python -m hatchling build -t wheel -d /dist

FROM packages AS node-venv
COPY --from=wheel /dist /dist
RUN python3 -m pip --python /opt/oarlock/bin/python install --no-deps --no-index /dist/*.whl

FROM operator-packages AS operator-venv
COPY --from=wheel /dist /dist
RUN python3 -m pip --python /opt/oarlock/bin/python install --no-deps --no-index /dist/*.whl

# The official Python images have no bytecode for the standard library, so every start would compile it again.
FROM ${BASE} AS runtime
RUN python3 -m compileall -q -x '/(site-packages|tests?|idlelib|lib2to3|turtledemo)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"

FROM runtime AS node
LABEL org.opencontainers.image.title="oarlock" org.opencontainers.image.licenses="Apache-2.0"
COPY --from=node-venv /opt/oarlock /opt/oarlock
# Docker gives a new volume the owner of its mount point.
RUN install -d -o 65532 -g 65532 /var/lib/oarlock /etc/oarlock
ENV PATH=/opt/oarlock/bin:/usr/local/bin:/usr/bin:/bin HOME=/tmp LOGNAME=oarlock \
    PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
USER 65532:65532
WORKDIR /
EXPOSE 2379 2380 2381
ENTRYPOINT ["oarlock"]

FROM runtime AS operator
LABEL org.opencontainers.image.title="oarlock-operator" org.opencontainers.image.licenses="Apache-2.0"
COPY --from=operator-venv /opt/oarlock /opt/oarlock
ENV PATH=/opt/oarlock/bin:/usr/local/bin:/usr/bin:/bin HOME=/tmp LOGNAME=oarlock \
    PYTHONDONTWRITEBYTECODE=1 PYTHONUNBUFFERED=1
USER 65532:65532
WORKDIR /
EXPOSE 8080
ENTRYPOINT ["oarlock-operator"]
