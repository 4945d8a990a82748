# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/SECRETS.md
mesh a
doc 'orbweave secret set' <<<sesame
doc 'orbweave secret ls' api-token
doc 'orbweave secret rm'
