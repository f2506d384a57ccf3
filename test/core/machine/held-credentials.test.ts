// Tests the list of credentials that `node rm --force` prints.

import t from 'tap'
import { encodeText } from '../../../core/base/text.ts'
import { describeHeldCredentials } from '../../../core/machine/held-credentials.ts'
import { everywhere } from '../stack/support/fleet.ts'
import { onEachNode, Shops, withLabels } from '../stack/support/shops.ts'
import { CertificateWorld } from './support/certificate-world.ts'

function heldBy(view, id) {
  return describeHeldCredentials(view, view.get('node', id))
}

const authOf = (username) => btoa(JSON.stringify({ username, password: 'honey' }))

t.test('a box has the credentials of its own tasks and backups', async (t) => {
  const fleet = new Shops()
  const { cluster } = fleet
  const data = encodeText('RESTIC_REPOSITORY=/backups\nRESTIC_PASSWORD=honey\n')
  cluster.submit({ type: 'secret.create', spec: { name: 'backup', labels: {}, data } })
  cluster.submit({ type: 'login.set', registry: 'docker.io', user: 'a', auth: authOf('a') })
  const database = { ...onEachNode(everywhere('good:0_1')), data: ['shop_data'], hasSecret: true }
  const files = {
    db: withLabels(database, { 'skep.backup.schedule': '0 3 * * *' }),
    web: {
      ...onEachNode(everywhere('good:0_2')),
      registryAuth: authOf('b'),
      container: { env: ['TOKEN=honey'] },
    },
  }
  fleet.settle(files, { secret: 1 })
  t.same(heldBy(cluster.view, 'c').toSorted(), [
    'Any passwords in the environment variables of shop_web.',
    'If c is lost or stolen, change the following credentials, which it has received. Also change those of any service that no longer runs there, of which the cluster has no record.',
    'The backup target backup: create a target with other credentials and another password, and name it in the label skep.backup.target. Keep the secret backup for "agent node replace --target".',
    'The login for docker.io: change it at the registry, and run "agent login docker.io".',
    'The login for docker.io: change it at the registry, and run "docker login docker.io" and "agent stack deploy --with-registry-auth shop".',
    'The secret shop_users: change its value, and run "agent stack deploy shop".',
  ])
  t.same(heldBy(cluster.view, 'n1'), [], 'the manager runs none of these tasks')
})

t.test('a node has the keys of the domains that it serves', async (t) => {
  const world = new CertificateWorld(['n1', 'n2', 'n3'])
  const data = encodeText(JSON.stringify({ type: 'unusable', reason: 'is empty' }))
  world.submit({ type: 'secret.create', spec: { name: 'pem', labels: {}, data } })
  world.serve('*.panel.lan,a.panel.lan')
  world.serve('central.example', { name: 'central', https: 'secret:pem', nodes: 'node.id==n1' })
  world.serve('plain.example', { name: 'plain', https: 'off' })
  world.run(2_000)
  const wildcard = `The private key of *.panel.lan: run "agent host rekey '*.panel.lan'".`
  t.same(heldBy(world.view, 'n2').slice(1), [wildcard])
  t.same(heldBy(world.view, 'n1').slice(1), [
    wildcard,
    'The private key of central.example: have the certificate revoked, and replace the secret pem.',
  ])
})
