// Tests that the formatter and the parser of Docker's create request support the same fields of a
// container config.

import { isDeepStrictEqual } from 'node:util'
import t from 'tap'
import { parseCreateRequest } from '../../../agent/api/embedded/container-create.ts'
import type { ContainerConfig } from '../../../agent/containers/container-config.ts'
import { formatCreateRequest, requestFields } from '../../../agent/containers/create-json.ts'

/** A config with a value for every field that the request carries in both directions. */
const config: Omit<ContainerConfig, 'files'> = {
  name: 'web',
  image: 'nginx:1.27',
  labels: { a: 'b' },
  domainname: 'example.org',
  command: ['sh'],
  args: ['-c', 'x'],
  env: ['A=1'],
  dir: '/srv',
  user: '1000',
  groups: ['audio'],
  hostname: 'bee',
  tty: true,
  openStdin: true,
  init: true,
  readOnly: true,
  shmBytes: 1_000_000,
  stopSignal: 'SIGINT',
  stopGraceNs: 3e9,
  oomScoreAdj: 5,
  sysctls: { 'net.core.somaxconn': '9' },
  health: { test: ['CMD', 'true'], intervalNs: 1e9, retries: 3 },
  mounts: [
    { type: 'bind', source: '/a', target: '/b', readOnly: true, bind: { propagation: 'rslave' } },
    { type: 'tmpfs', target: '/t', tmpfs: { sizeBytes: 1_024 } },
  ],
  capabilityAdd: ['NET_ADMIN'],
  capabilityDrop: ['CHOWN'],
  isPrivileged: true,
  privileges: { noNewPrivileges: true, seccomp: { mode: 'unconfined' } },
  appArmorProfile: 'mine',
  devices: [{ source: '/dev/null', target: '/dev/nothing', permissions: 'r' }],
  deviceRules: ['c 189:* rwm'],
  ulimits: [{ name: 'nofile', soft: 10, hard: 20 }],
  limits: {
    nanoCpus: 5e8,
    cpuShares: 512,
    memoryBytes: 64e6,
    memoryReservationBytes: 32e6,
    swapBytes: 16e6,
    swappiness: 10,
    pids: 9,
  },
  network: 'own',
  endpoints: [],
  ports: [
    { protocol: 'tcp', targetPort: 80, publishedPort: 8080, publishMode: 'host' },
    {
      protocol: 'tcp',
      targetPort: 80,
      publishedPort: 8081,
      publishMode: 'host',
      lastPort: 8090,
      hostAddress: '127.0.0.1',
    },
  ],
  hosts: ['10.0.0.9 db'],
  dns: { nameservers: ['9.9.9.9'], search: ['a.b'], options: ['ndots:1'] },
  logDriver: { name: 'json-file', options: { 'max-size': '1m' } },
}

t.test('a container config survives formatting and parsing as a create request', async (t) => {
  const request = formatCreateRequest({ ...config, files: [] })
  const context = { name: 'web', exposedPorts: [], placeOn: () => undefined }
  t.strictSame(parseCreateRequest(request, context), { ...config, files: [] })
})

t.test('the request carries each field as the table of fields states', async (t) => {
  const others = {
    files: [{ source: '/secret', target: '/run/secrets/a' }],
    networkContainer: 'abc',
    namespaces: { pid: 'host' },
    exposedPorts: ['53/udp'],
    isolation: 'process',
    name: 'other',
    endpoints: [{ addresses: ['10.0.0.2'], mac: '' }],
    isDisposable: true,
  }
  const base = { ...config, files: [] }
  for (const [key, kind] of Object.entries(requestFields)) {
    if (kind === 'round-trip') {
      t.not(config[key], undefined, `the round trip above covers ${key}`)
      continue
    }
    t.not(others[key], undefined, `this test has a value for ${key}`)
    const requests = [base, { ...base, [key]: others[key] }].map(formatCreateRequest)
    t.equal(isDeepStrictEqual(...requests), kind === 'omitted', `${key} is ${kind}`)
  }
})
