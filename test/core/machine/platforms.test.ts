// Tests in virtual time which nodes get the tasks of 32-bit images.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { reportedFeatures } from '../../../core/schedule/features.ts'
import { create, open, running, spec } from './support/one-service.ts'

const machines = [
  ['n1', 'x86_64', false],
  ['pc', 'x86_64', true],
  ['pi', 'aarch64', true],
  ['server', 'aarch64', false],
] as const

/** Returns the nodes that run a service, or else the reason why its tasks are pending. */
function place(architectures: readonly string[], constraints: readonly string[] = []): string {
  const cluster = open('pc', 'pi', 'server')
  for (const [name, architecture, has32Bits] of machines) {
    const node = present(cluster.view.get('node', name), name)
    const plugins = reportedFeatures('docker', { '32-bit-images': has32Bits })
    const description = {
      ...present(node.description, name),
      platform: { architecture, os: 'linux' },
      engine: { version: '1', labels: {}, plugins },
    }
    cluster.submit({ type: 'node.describe', id: node.id, address: '10.0.0.1', description })
  }
  const platforms = architectures.map((architecture) => ({ architecture, os: 'linux' }))
  const mode = { type: 'replicated', replicas: 4 } as const
  const id = create(
    cluster,
    spec(`good@sha256:${'a'.repeat(64)}`, { placement: { platforms, constraints } }, { mode }),
  )
  cluster.advance(5_000)
  const nodes = new Set(running(cluster, id).map(({ nodeId }) => nodeId))
  return [...nodes].sort().join() || JSON.stringify(cluster.view.tasksOfService(id)[0]?.status)
}

t.test('a 32-bit image runs only on related nodes that support 32-bit programs', async (t) => {
  for (const name of ['386', 'i386']) t.equal(place([name]), 'pc', name)
  for (const name of ['arm', 'armhf', 'armv6l', 'armv5l']) t.equal(place([name]), 'pi', name)
  t.match(place(['arm'], ['node.hostname!=pi']), 'server cannot run 32-bit images')
})

t.test('nodes with a native image are preferred', async (t) => {
  t.equal(place(['386', 'arm64']), 'pi,server')
  t.equal(place(['386', 'amd64']), 'n1,pc')
})

t.test('an index for only 32-bit and 64-bit ARM never reaches an amd64 node', async (t) => {
  const constraints = ['node.hostname==pc']
  t.match(place(['arm64', ''], constraints), 'available only for linux/arm64, linux/arm"')
  t.match(place(['', ''], constraints), 'unsupported platform')
  t.equal(place(['', '']), 'pi')
  t.equal(place(['386', ''], constraints), 'pc')
})

t.test('an entry without an architecture prefers ARM, but excludes no node', async (t) => {
  t.equal(place(['']), 'pi')
  t.equal(place([''], ['node.hostname==n1']), 'n1')
})
