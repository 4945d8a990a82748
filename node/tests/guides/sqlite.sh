# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/SQLITE.md
mesh_with_databases
deploy_store stock '{ sqlite: { default: { shared: orders } } }, placement: { requires: [tier=cloud] }' run-sql
echo 'CREATE TABLE fixed AS SELECT 815 AS n;' >fix.sql

doc 'orbweave sql shop ' apples <<<'SELECT * FROM orders;'
doc 'orbweave sql shop/orders' '"apples"'
doc 'orbweave sql shared:orders'
expect 815 request stock / -d 'SELECT * FROM fixed'
doc 'orbweave sql till-at-ship@mirror' 1
doc 'orbweave store export' 'SQLite database'
orbweave sql shop 'DELETE FROM orders'
doc 'orbweave store import'
expect apples orbweave sql shop 'SELECT * FROM orders'
