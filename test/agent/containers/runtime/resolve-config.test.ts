// Tests how a container config is merged with its image's defaults, and which settings are
// rejected.

import t from 'tap'
import type { ContainerConfig } from '../../../../agent/containers/container-config.ts'
import type { ResolvedConfig } from '../../../../agent/containers/runtime/container.ts'
import {
  type ImageDefaults,
  resolveConfig,
} from '../../../../agent/containers/runtime/resolve-config.ts'
import { configOfTask } from '../../../../agent/containers/task-container.ts'
import type { ContainerSpec } from '../../../../core/object/service.ts'
import { makeTask, testNode } from '../task.ts'

const image: ImageDefaults = {
  entrypoint: ['/entry'],
  cmd: ['serve'],
  env: ['A=image'],
  user: 'app',
  workingDir: '/app',
  volumes: ['/data'],
  labels: { a: 'image', b: 'image' },
  stopSignal: 'SIGQUIT',
  healthcheck: { test: ['CMD', 'check'], retries: 3 },
}
const id = 'ab'.repeat(32)

function resolve(
  container: Partial<ContainerSpec>,
  change: Partial<ContainerConfig> = {},
): ResolvedConfig {
  const task = makeTask({ image: 'web', ...container })
  const config = { ...configOfTask(task, { nodeId: testNode, files: [] }), ...change }
  const context = { id, nowMs: 5, image: { id: 'sha256:1', config: image } }
  return resolveConfig(config, { ...context, ownAddress: () => '172.17.0.9' })
}

const rows: readonly {
  readonly name: string
  readonly container: Partial<ContainerSpec>
  readonly want: Partial<ResolvedConfig>
}[] = [
  {
    name: 'unspecified fields come from the image',
    container: {},
    want: {
      entrypoint: ['/entry'],
      command: ['serve'],
      env: ['A=image'],
      user: 'app',
      folder: '/app',
      stopSignal: 3,
      health: image.healthcheck ?? {},
      hostname: 'abababababab',
      shmBytes: 64 * 1024 * 1024,
    },
  },
  {
    name: 'a shared memory size of 0 selects the default',
    container: { shmBytes: 0 },
    want: { shmBytes: 64 * 1024 * 1024 },
  },
  {
    name: 'arguments alone go to the entrypoint of the image',
    container: { args: ['x'] },
    want: { entrypoint: ['/entry'], command: ['x'] },
  },
  {
    name: 'a command replaces entrypoint and arguments',
    container: { command: ['sh'] },
    want: { entrypoint: ['sh'], command: [] },
  },
  {
    name: 'an empty command clears the entrypoint',
    container: { command: [''], args: ['x'] },
    want: { entrypoint: [], command: ['x'] },
  },
  {
    name: 'a health check inherits unspecified fields from the image',
    container: { health: { intervalNs: 1e9, retries: 0 } },
    want: { health: { test: ['CMD', 'check'], intervalNs: 1e9, retries: 3 } },
  },
]

for (const { name, container, want } of rows) {
  t.test(name, async (t) => {
    const found: Partial<ResolvedConfig> = resolve(container)
    const keys = Object.keys(want) as (keyof ResolvedConfig)[]
    t.strictSame(Object.fromEntries(keys.map((key) => [key, found[key]])), want)
  })
}

t.test('the test NONE disables the health check', async (t) => {
  t.notOk('health' in resolve({ health: { test: ['NONE'] } }))
})

t.test(
  "an image's VOLUME path becomes a volume unless the spec mounts something there",
  async (t) => {
    const volume = { type: 'volume', target: '/data', isReadOnly: false }
    t.strictSame(resolve({}).mounts, [{ ...volume, name: `${id.slice(0, 32)}-image-0` }])
    const mounts = [{ type: 'volume', source: 'own', target: '/data/' }] as const
    t.strictSame(resolve({ mounts }).mounts, [{ ...volume, name: 'own', target: '/data/' }])
  },
)

t.test(
  'a container without networks gets an address on the default network and keeps its MAC',
  async (t) => {
    const addresses = ['172.17.0.9']
    t.strictSame(resolve({}).endpoints, [{ addresses, mac: '02:42:ac:11:00:09' }])
    const mac = '06:00:00:00:00:01'
    const asked = resolve({}, { endpoints: [{ addresses: [], mac }] })
    t.strictSame(asked.endpoints, [{ addresses, mac }])
    t.strictSame(resolve({}, { network: 'host' }).endpoints, [])
  },
)

t.test('label=disable is kept with the container', async (t) => {
  t.equal(resolve({ privileges: { seLinux: { disable: true } } }).isLabelDisabled, true)
  t.equal(resolve({}).isLabelDisabled, undefined)
})

t.test('settings that only Docker supports are rejected and named', async (t) => {
  const refused: readonly (readonly [string, Partial<ContainerSpec>])[] = [
    ['credential specs', { privileges: { credentialSpec: { config: 'x' } } }],
    ['mounts of type image', { mounts: [{ type: 'image', target: '/i' }] }],
  ]
  for (const [words, container] of refused) {
    t.throws(() => resolve(container), { code: 'not-supported', message: new RegExp(`^${words}`) })
  }
})
