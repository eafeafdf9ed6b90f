# NeuroFed's aggregator and worker. From the root of a checkout:
#   docker build -f deploy/docker/Dockerfile --target worker -t neurofed-worker .
# Needs no BuildKit. Dependencies and package are layers of their own: a new version of the package is a small pull.
ARG BASE=python:3.11-slim

# So that the large layer of dependencies is built again only if these change, not with every change of pyproject.toml
FROM ${BASE} AS requirements
WORKDIR /build
COPY pyproject.toml deploy/docker/requirements.py ./
ARG EXTRAS=""
RUN python requirements.py pyproject.toml images,privacy,video "$EXTRAS" > /requirements.txt

FROM ${BASE} AS dependencies
# gcc compiles the kernels in the next stage, and brings `strip` for this one
# hadolint ignore=DL3008
RUN apt-get update -qq && apt-get install -qq -y --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/*
ARG TORCH_BACKEND=cpu
WORKDIR /build
COPY --from=requirements /requirements.txt ./
# wheels/ is there only for deploy/release.sh, with the uv.toml that makes it the source
COPY constraints.txt deploy/docker/install.sh deploy/edge/slim.sh wheels*/dependencies ./
RUN sh install.sh dependencies

FROM dependencies AS package
COPY pyproject.toml README.md LICENSE hatch_build.py wheels*/package ./
COPY neurofed neurofed
COPY neuro_engine neuro_engine
COPY server server
COPY worker worker
COPY workloads workloads
COPY deploy/edge deploy/edge
# For the version: the name of the commit, where the context is a clone
COPY hatch_build.py .git*/HEAD .git*/packed-refs .git*/refs/heads git/
# The sources, or the name of a wheel that was compiled for another processor
ARG PACKAGE=.
RUN sh install.sh package

FROM package AS plugins
COPY deploy/docker/plugins.sh ./
# The operator's own packages, if there are any. COPY needs one file that exists
COPY LICENSE packages* packages/
ARG PLUGINS=""
RUN sh plugins.sh "$PLUGINS"

FROM ${BASE} AS runtime
# tini ends what is left over and passes signals on; kernels need libgomp; tc, of iproute2, is for drills with slow links.
# Versions are the base image's: Debian keeps only the newest, so a pinned one fails on the day of the next correction.
# hadolint ignore=DL3008
RUN dpkg --status tini libgomp1 iproute2 >/dev/null 2>&1 || (apt-get update -qq \
    && apt-get install -qq -y --no-install-recommends tini libgomp1 iproute2 && rm -rf /var/lib/apt/lists/*)
# One number for user and group, which mounted folders can be given to; the folders so that new volumes belong to it
RUN groupadd --gid 10001 neurofed && useradd --uid 10001 --gid 10001 --no-create-home --home-dir /state neurofed \
    && install -d -o neurofed -g neurofed /runs /cache /state /camera /pki \
       /handout/aggregator /handout/workers /handout/operator /handout/monitoring
COPY --from=dependencies /opt/neurofed /opt/neurofed
COPY --from=package /opt/package /opt/package
COPY deploy/docker/entrypoint.sh /usr/local/bin/entrypoint
# COPY keeps the mode that the clone's umask gave the file, and `--chmod` would need BuildKit
RUN chmod 755 /usr/local/bin/entrypoint
COPY --from=plugins /opt/plugins /opt/plugins
ENV PATH=/opt/package/bin:/opt/neurofed/bin:$PATH PYTHONPATH=/opt/package:/opt/plugins PYTHONUNBUFFERED=1 \
    PYTHONDONTWRITEBYTECODE=1 FLWR_TELEMETRY_ENABLED=0 FLWR_DISABLE_UPDATE_CHECK=1 OMP_WAIT_POLICY=passive
# For the advice on a missing extra
ARG EXTRAS=""
ENV NEUROFED_IMAGE_EXTRAS=${EXTRAS}
ARG VERSION=0 REVISION=unknown
LABEL org.opencontainers.image.title="NeuroFed" \
      org.opencontainers.image.description="Federated learning for spiking networks on emulated neuromorphic chips" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}" \
      org.opencontainers.image.revision="${REVISION}"
USER 10001:10001
ENTRYPOINT ["tini", "--", "entrypoint"]

FROM runtime AS server
WORKDIR /runs
EXPOSE 9050 8080
CMD ["server"]
HEALTHCHECK --interval=5s --timeout=30s --start-period=600s --retries=6 CMD ["entrypoint", "health"]

FROM runtime AS worker
ARG TORCH_BACKEND=cpu
USER 0
# On a GPU, Triton compiles kernels while the worker runs
# hadolint ignore=DL3008
RUN case $TORCH_BACKEND in cu*) apt-get update -qq \
    && apt-get install -qq -y --no-install-recommends gcc libc6-dev && rm -rf /var/lib/apt/lists/* ;; esac
USER 10001:10001
WORKDIR /state
CMD ["worker"]
HEALTHCHECK --interval=10s --timeout=30s --start-period=600s --retries=4 CMD ["entrypoint", "health"]
