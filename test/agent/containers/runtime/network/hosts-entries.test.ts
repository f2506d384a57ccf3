// Tests the list of neighbors at the end of a container's /etc/hosts, a file that the container can
// also modify.

import { mkdirSync, mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import type { ResolvedConfig } from '../../../../../agent/containers/runtime/container.ts'
import type {
  Container,
  ContainerEvent,
} from '../../../../../agent/containers/runtime/containers.ts'
import { updateHostsEntries } from '../../../../../agent/containers/runtime/network/hosts-entries.ts'
import { asId, type NetworkId } from '../../../../../core/base/id.ts'

const directory = mkdtempSync(join(tmpdir(), 'skep-neighbors-'))
t.teardown(() => rmSync(directory, { recursive: true }))
const networkId = asId<NetworkId>('net')

function container(id: string, address: string): Container {
  const endpoints = [{ networkId, addresses: [address], mac: '' }]
  const config = { id, name: id, endpoints } as unknown as ResolvedConfig
  mkdirSync(join(directory, id))
  writeFileSync(join(directory, id, 'hosts'), '127.0.0.1\tlocalhost\n')
  return { config, state: { status: 'running', pid: 1, exitCode: 0, isOomKilled: false } }
}

t.test('hosts files are updated, but an oversized file is not read', async (t) => {
  const [one, two] = [container('one', '10.0.0.1'), container('two', '10.0.0.2')]
  truncateSync(join(directory, 'two/hosts'), 2 ** 40)
  const listeners: ((event: ContainerEvent) => void)[] = []
  const containers = {
    list: () => [one, two],
    directoryOf: (id: string) => join(directory, id),
    listen: (listener: (event: ContainerEvent) => void) => {
      listeners.push(listener)
      return () => undefined
    },
  }
  const local = { createdAtMs: 0, labels: {}, options: {} }
  const network = { name: 'n', bridge: 'b', mtu: 1500, isInternal: false, subnets: [] }
  const networks = { locals: () => [{ ...network, id: networkId, local }] }
  const updated = updateHostsEntries(containers, networks, (_, event) => t.fail(event))
  for (const listener of listeners) listener({ type: 'started', container: one })
  await updated()
  t.match(readFileSync(join(directory, 'one/hosts'), 'utf8'), /\n10\.0\.0\.2\ttwo\n$/)
})

t.test("a container's own lines follow its addresses, and other lines stay", async (t) => {
  const before = { ...container('own', '10.0.0.3').config, hostname: 'web' }
  const after = { ...before, endpoints: [{ networkId, addresses: ['10.1.0.3'], mac: '' }] }
  const path = join(directory, 'own/hosts')
  writeFileSync(path, '10.9.9.9\tweb\n10.0.0.3\tweb\n10.0.0.3 added')
  const containers = {
    list: () => [],
    directoryOf: (id: string) => join(directory, id),
    listen: () => () => undefined,
  }
  const update = updateHostsEntries(containers, { locals: () => [] }, (_, event) => t.fail(event))
  await update({ before, after })
  t.equal(readFileSync(path, 'utf8'), '10.9.9.9\tweb\n10.0.0.3 added\n10.1.0.3\tweb\n')
})
