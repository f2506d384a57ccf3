// Tests the links from problems to the screens of the web UI.

import t from 'tap'
import { conditionFragment, type LinkedCondition } from '../../../core/status/condition-link.ts'

const cases: readonly (readonly [LinkedCondition, string])[] = [
  [
    { id: 'task-fails:1', kind: 'task-fails', subject: 'web.1', service: 'web', node: 'n1' },
    '#/service/web',
  ],
  [{ id: 'node:1', kind: 'node', subject: 'edge 3', node: 'edge 3' }, '#/node/edge%203'],
  [{ id: 'stack:shop', kind: 'stack', subject: 'shop' }, '#/stack/shop'],
  [
    { id: 'volume-data:1:/srv/db', kind: 'volume-data', subject: '/srv/db', node: 'n1' },
    '#/volume/%2Fsrv%2Fdb',
  ],
  [{ id: 'backup-repository:shrink::db', kind: 'backup-repository', subject: 'db' }, '#/volume/db'],
  [
    { id: 'backup-repository:shrink::x', kind: 'backup-repository', subject: 'The cluster state' },
    '#/volumes',
  ],
  [{ id: 'volume-backup:target:s3', kind: 'volume-backup', subject: 's3' }, '#/volumes'],
  [{ id: 'route:a.lan/api', kind: 'host', subject: 'a.lan/api', service: 'web' }, '#/domain/a.lan'],
  [{ id: 'route:[::1]', kind: 'host', subject: '[::1]', service: 'web' }, '#/domain/%3A%3A1'],
  [{ id: 'router:1:0', kind: 'host', subject: 'web', service: 'web' }, '#/service/web'],
  [{ id: 'host-features:1', kind: 'host', subject: 'n1', node: 'n1' }, '#/node/n1'],
  [{ id: 'leader', kind: 'leader', subject: 'the leader' }, '#/'],
]

t.test('a problem links to the screen of its object', async (t) => {
  for (const [condition, fragment] of cases) t.equal(conditionFragment(condition), fragment)
})

t.test('data outside the volumes leads to the service', async (t) => {
  const condition = {
    id: 'volume:anonymous:s',
    kind: 'volume-outside',
    subject: 'db',
    service: 'db',
  } as const
  t.equal(conditionFragment(condition), '#/service/db')
})
