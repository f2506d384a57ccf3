// Tests whether a spec that adds a second writer is refused, made to wait, or accepted with a warning.

import t from 'tap'
import { checkWriters } from '../../../../core/command/volume/second-writers.ts'
import type { Service } from '../../../../core/object/service.ts'
import { draftOf, writer } from '../../spec/writer-objects.ts'

type Change = Partial<Parameters<typeof checkWriters>[1]>

/** Returns the kinds of the warnings, and the services that the check has written with their waits. */
function check(service: Service, others: readonly Service[], change: Change = {}) {
  const draft = draftOf([service, ...others])
  const warnings = checkWriters(draft, { id: service.id, listedIndex: undefined, ...change })
  const kindOf = (text: string): string => (text.includes('--prune') ? 'waits' : 'corrupts')
  const written = draft.all('service').filter(({ version }) => version === draft.index)
  return [
    warnings.map(kindOf),
    Object.fromEntries(written.map((each) => [each.id, each.awaitedWriters])),
  ]
}

const [db, old] = [writer('shop_db', { specVersion: 9 }), writer('shop_old', { specVersion: 5 })]
const files = (name: string, image: string): Service =>
  writer(name, { data: ['/srv/files'], container: { image } })
const awaiting = (...ids: readonly string[]): Service =>
  writer('shop_next', { data: [], awaitedWriters: ids })

for (const [name, service, others, change, warnings, written] of [
  ['a service is not its own second writer', writer('a'), [], {}, [], {}],
  ['other data causes no warning', writer('a'), [writer('b', { data: ['log'] })], {}, [], {}],
  [
    'a volume shared outside a stack causes a warning',
    writer('a'),
    [writer('b', { container: { image: 'other' } })],
    {},
    ['corrupts'],
    {},
  ],
  [
    'sharing that already exists causes no warning',
    writer('a'),
    [writer('b')],
    { before: writer('a').spec },
    [],
    {},
  ],
  ['different programs may share a directory', files('a', 'web'), [files('b', 'sync')], {}, [], {}],
  [
    'the same program in a directory causes a warning',
    files('a', 'db'),
    [files('b', 'db')],
    {},
    ['corrupts'],
    {},
  ],
  ['the services of a stack may share a volume', db, [old], {}, [], {}],
  [
    'a rollback that shares with a sibling causes a warning',
    db,
    [old],
    { isRollback: true },
    ['corrupts'],
    {},
  ],
  [
    'a service waits for a sibling that the deployment has skipped',
    db,
    [old],
    { listedIndex: 5 },
    ['waits'],
    { shop_db: ['shop_old'] },
  ],
  [
    'a service does not wait for a sibling that the deployment has updated',
    db,
    [old],
    { listedIndex: 4 },
    [],
    {},
  ],
  [
    'a service does not wait for a service of another stack',
    db,
    [writer('blog_cache')],
    { listedIndex: 5 },
    ['corrupts'],
    {},
  ],
  [
    'a writer that the files list is no longer awaited',
    old,
    [awaiting('shop_old')],
    { listedIndex: 4 },
    [],
    { shop_next: undefined },
  ],
  [
    'the other writers are still awaited',
    old,
    [awaiting('shop_old', 'shop_older')],
    { listedIndex: 4 },
    [],
    { shop_next: ['shop_older'] },
  ],
  ['an update outside a deployment ends no wait', old, [awaiting('shop_old')], {}, [], {}],
] as const) {
  t.test(name, async (t) => {
    t.strictSame(check(service, others, change), [warnings, written])
  })
}

t.test('the same project under another stack name is refused', async (t) => {
  t.throws(() => check(writer('copy_db'), [db]), { code: 'conflict' })
})

t.test('equal paths on different nodes are a danger only on shared storage', async (t) => {
  const on = (name: string, node: string, data: string): Service =>
    writer(name, { data: [data], placement: { constraints: [`node.hostname==${node}`] } })
  for (const [node, data, expected] of [
    ['n2', '/srv/db', /only if the path is on shared storage/],
    ['n1', '/srv/db', /Two writers can corrupt/],
    ['n2', 'volume', /Two writers can corrupt/],
  ] as const) {
    const service = on('a', 'n1', data)
    const draft = draftOf([service, on('b', node, data)])
    t.match(checkWriters(draft, { id: service.id, listedIndex: undefined }), [expected])
  }
})
