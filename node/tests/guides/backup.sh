# shellcheck shell=bash disable=SC2034,SC2154
page docs/operate/BACKUP.md
mesh_with_databases
doc 'orbweave store export shop/orders' 'SQLite database'
doc 'orbweave store export till' 'SQLite database'
orbweave sql shop 'DELETE FROM orders'
doc 'orbweave store import shop/orders'
expect apples orbweave sql shop 'SELECT * FROM orders'
orbweave down
on ship
orbweave down

mesh a
deploy_store shop '{ keyvalue: { default: mesh, carts: mesh } }'
deploy_store archive '{ keyvalue: { old-carts: mesh } }'
deploy_store source '{ keyvalue: { default: mesh } }'
request source /user:7 -X PUT -d apples
orbweave store export source - | orbweave store import shop/carts -

# The component's keys start with a slash.
placeholders[user:]=/user:
doc 'orbweave store keys' user:7
doc 'orbweave store get' apples
doc 'orbweave store export shop shop'
doc 'orbweave store export shop/carts'
expect apples orbweave store get archive/old-carts /user:7

mesh other
deploy_store shop '{ keyvalue: { default: mesh, carts: mesh } }'
doc 'orbweave store import'
expect apples orbweave store get shop/carts /user:7

on a
# shellcheck disable=SC2088 # The text of the page.
placeholders['~/']=$work/
doc 'orbweave backup' 'Backed up the mesh fleet'
doc 'orbweave restore' 'admission.key'
orbweave down
on replacement
doc 'orbweave restore' 'Restored the mesh fleet'
doc 'orbweave ticket create'
expect apples orbweave store get archive/old-carts /user:7
