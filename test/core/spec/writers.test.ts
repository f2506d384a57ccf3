// Tests which data a service writes to, and when two stacks count as one project.

import t from 'tap'
import type { ServiceSpec } from '../../../core/object/service.ts'
import { hostPathsLabel } from '../../../core/object/volume/volume.ts'
import { withStop } from '../../../core/spec/stopped.ts'
import { gainedData, heldData, projectConflict, writtenData } from '../../../core/spec/writers.ts'
import { scaledToZero, sharing, type WriterPlan, writer } from './writer-objects.ts'

const specOf = (name: string, plan?: WriterPlan): ServiceSpec => writer(name, plan).spec
const inMemory = { driver: { name: 'local', options: { type: 'tmpfs' } } }

for (const [name, mount, want] of [
  ['a named volume is written', { type: 'volume', source: 'data' }, ['data']],
  ['a directory is known by its clean path', { type: 'bind', source: '/srv//db/' }, ['/srv/db']],
  ['a read-only volume is not written', { type: 'volume', source: 'data', readOnly: true }, []],
  ['an anonymous volume cannot be shared', { type: 'volume' }, []],
  ['a volume per service cannot be shared', { type: 'volume', source: '{{.Service.Name}}' }, []],
  ['a volume in memory holds no data', { type: 'volume', source: 'data', volume: inMemory }, []],
  ['a system path holds no data', { type: 'bind', source: '/var/run/docker.sock' }, []],
  ['another type of mount holds no data', { type: 'npipe', source: '/srv/pipe' }, []],
] as const) {
  t.test(name, async (t) => {
    const { task } = specOf('db', { container: { mounts: [{ ...mount, target: '/x' }] } })
    t.strictSame(writtenData(task), want)
  })
}

t.test('a service gains only new data, and nothing if it may share', async (t) => {
  const data = ['data', 'log']
  t.strictSame(gainedData(specOf('db', { data }), undefined), data)
  t.strictSame(gainedData(specOf('db', { data }), specOf('db')), ['log'])
  t.strictSame(gainedData(specOf('db', sharing), undefined), [])
})

for (const [name, spec, want] of [
  ['a running service holds its data', specOf('db', { data: ['log', 'data'] }), 'data'],
  ['a global service holds its data', specOf('db', { mode: { type: 'global' } }), 'data'],
  ['a stopped stack holds its data', withStop(specOf('shop_db')), 'data'],
  ['a service without replicas holds no data', specOf('db', scaledToZero), undefined],
  ['a job holds no data', specOf('db', { mode: { type: 'global-job' } }), undefined],
] as const) {
  t.test(name, async (t) => {
    t.equal(heldData(spec, ['data']), want)
  })
}

const path = '/srv/shop/db'
const bound = (env: string): WriterPlan => ({ data: [path], container: { env: [env] } })
/** A service with another program, whose project's path `name` is the directory on the node. */
const homed = (node: string, image: string, name = './db'): WriterPlan => ({
  data: [path],
  container: { image },
  labels: { [hostPathsLabel]: JSON.stringify({ node, paths: { [name]: path } }) },
})
const [ownMount] = specOf('copy_db', { data: ['own'] }).task.container.mounts ?? []
const external = {
  container: { mounts: [ownMount, { type: 'volume', source: 'data', target: '/x' }] },
}

const [db, copy] = [specOf('shop_db'), specOf('copy_db')]
const conflicts: readonly (readonly [string, ServiceSpec, ServiceSpec, boolean, string?])[] = [
  ['the same service under another stack name is refused', copy, db, true],
  [
    'another version of its image is refused too',
    specOf('copy_db', { container: { image: 'db:2' } }),
    db,
    true,
  ],
  [
    'another image is another project',
    specOf('copy_db', { container: { image: 'backup' } }),
    db,
    false,
  ],
  [
    'an invalid image is another project',
    specOf('copy_db', { container: { image: 'NO IMAGE' } }),
    db,
    false,
  ],
  ['another service name is another project', specOf('copy_cache'), db, false],
  [
    'another constraint is another project',
    specOf('copy_db', { placement: { constraints: ['node.id==n2'] } }),
    db,
    false,
  ],
  ['an external volume may be shared', specOf('copy_db', external), db, false],
  [
    'a service without replicas is not a first writer',
    copy,
    specOf('shop_db', scaledToZero),
    false,
  ],
  ['a stack does not conflict with itself', db, db, false],
  [
    'a service outside a stack is not refused',
    specOf('a', homed('n1', 'a')),
    specOf('shop_b', homed('n1', 'b')),
    false,
  ],
  [
    'a service outside a stack causes no refusal',
    specOf('copy_a', homed('n1', 'a')),
    specOf('b', homed('n1', 'b')),
    false,
  ],
  [
    "a project's directory on the same node is refused for any program",
    specOf('copy_a', homed('n1', 'a')),
    specOf('shop_b', homed('n1', 'b')),
    true,
  ],
  [
    'the same path on another node is other data',
    specOf('copy_db', homed('n2', 'a')),
    specOf('shop_db', homed('n1', 'a')),
    false,
  ],
  [
    'a directory outside one of the projects may be shared',
    specOf('copy_a', homed('n1', 'a', '../db')),
    specOf('shop_b', homed('n1', 'b')),
    false,
  ],
  [
    'a directory with the same environment is refused',
    specOf('copy_db', bound('A=1')),
    specOf('shop_db', bound('A=1')),
    true,
  ],
  [
    'another environment is refused inside the project directory',
    specOf('copy_db', bound('A=2')),
    specOf('shop_db', bound('A=1')),
    true,
    '/srv/shop',
  ],
  [
    'another environment may share a directory outside the project',
    specOf('copy_db', bound('A=2')),
    specOf('shop_db', bound('A=1')),
    false,
    '/srv/copy',
  ],
  [
    'a project in the root directory does not own every path',
    specOf('copy_db', bound('A=2')),
    specOf('shop_db', bound('A=1')),
    false,
    '/',
  ],
]

for (const [name, spec, other, isRefused, directory] of conflicts) {
  t.test(name, async (t) => {
    const conflict = projectConflict(spec, undefined, { others: [other], directory })
    t.equal(conflict !== undefined, isRefused)
  })
}
