FROM quay.io/centos-bootc/centos-bootc:stream10
COPY bootfabric.cil /tmp/
# semodule renames directories, which an overlay allows only within one layer.
RUN cp -a /etc/selinux /etc/selinux.new && rm -r /etc/selinux && mv /etc/selinux.new /etc/selinux \
    && semodule --noreload --install /tmp/bootfabric.cil
