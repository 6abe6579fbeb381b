# In place of the stage of deploy/Dockerfile that compiles.
FROM tercet-stand-in:servers AS program
COPY tercet /usr/local/bin/tercet

FROM tercet-stand-in:servers AS postgres
ENV PATH=/usr/lib/postgresql/15/bin:/usr/local/bin:/usr/bin PGDATA=/var/lib/postgresql/data
RUN install -d -o postgres -g postgres -m 700 $PGDATA
COPY start-postgres /usr/local/bin/
USER postgres
STOPSIGNAL SIGINT
ENTRYPOINT ["start-postgres"]

FROM tercet-stand-in:servers AS prometheus
RUN install -d -o nobody /prometheus
USER nobody
ENTRYPOINT ["prometheus", "--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
