#!/bin/sh
# Provides FOLDER/bin/helm for `make deploy-tools`: the helm on the PATH, or else that of conda-forge.
set -eu
folder=$(cd "${1:?usage: install-helm.sh FOLDER}" && pwd)

rm -f "$folder/bin/helm"
if ! helm=$(command -v helm); then
    if ! conda=$(command -v micromamba || command -v mamba || command -v conda); then
        echo "helm is not on the PATH. Install it (https://helm.sh/docs/intro/install/), or micromamba to fetch it." >&2
        exit 1
    fi
    rm -rf "$folder/helm"
    "$conda" create --quiet --yes --prefix "$folder/helm" --override-channels --channel conda-forge kubernetes-helm=4.2.0
    helm=$folder/helm/bin/helm
fi
ln -s "$helm" "$folder/bin/helm"
