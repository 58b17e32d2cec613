# The program and the two suites, from the archive of `.ci/dist`: podman build --file Containerfile dist
FROM debian:12-slim
ADD plimsoll-*-x86_64-unknown-linux-gnu.tar.gz /opt/
RUN ln -s /opt/plimsoll-*/plimsoll /usr/local/bin/ && install -d -o 65534 -g 65534 /data
USER 65534:65534
# The default data folder of a node lies in the home folder.
ENV HOME=/data
WORKDIR /data
VOLUME /data
ENTRYPOINT ["plimsoll"]
