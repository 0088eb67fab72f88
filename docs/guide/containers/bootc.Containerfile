FROM quay.io/centos-bootc/centos-bootc:stream10
COPY bootfabric.cil /tmp/
RUN semodule --noreload --install /tmp/bootfabric.cil
