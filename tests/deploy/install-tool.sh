#!/bin/sh
# Provides FOLDER/bin/PROGRAM for `make deploy-tools`: the one on the PATH, or else that of conda-forge's PACKAGE.
set -eu
package=${3:?usage: install-tool.sh FOLDER PROGRAM PACKAGE}
folder=$(cd "$1" && pwd)
program=$2

[ ! -x "$folder/bin/$program" ] || exit 0
rm -f "$folder/bin/$program"
if ! path=$(command -v "$program"); then
    if ! conda=$(command -v micromamba || command -v mamba || command -v conda); then
        echo "$program is not on the PATH. Install it, or micromamba to fetch it." >&2
        exit 1
    fi
    rm -rf "${folder:?}/$program"
    "$conda" create --quiet --yes --prefix "$folder/$program" --override-channels --channel conda-forge "$package"
    path=$folder/$program/bin/$program
fi
ln -s "$path" "$folder/bin/$program"
