// Tests the validation of a worker's session messages. Valid messages round-trip, and invalid
// messages are rejected with the name of the field.

import t from 'tap'
import { noMeshChange } from '../../../core/dispatch/mesh.ts'
import { noOverlayChange } from '../../../core/dispatch/overlay.ts'
import { decode, encode } from '../../../net/wire/codec.ts'
import {
  readAssign,
  readSessionOpen,
  readWelcome,
  type SessionOpen,
} from '../../../net/wire/session-messages.ts'
import { nodeIdOf } from '../../support/cluster-keys.ts'

const open = {
  session: 's1',
  incarnation: 'i1',
  description: {
    hostname: 'n1',
    platform: { architecture: 'x86_64', os: 'linux' },
    resources: {
      nanoCpus: 2e9,
      memoryBytes: 2 ** 32,
      generic: [
        { type: 'discrete', kind: 'gpu', value: 2 },
        { type: 'named', kind: 'port', value: 'a' },
      ],
    },
    engine: { version: '20.10', labels: { a: 'b' }, plugins: [{ type: 'Log', name: 'json-file' }] },
    runtime: 'docker',
    agentVersion: '0.1.0',
    fullDisk: { percent: 93, freeBytes: 1.9e9 },
    findings: [{ level: 'fault', text: '/var is read-only', remedy: 'mount -o remount,rw /var' }],
  },
  address: '10.0.0.1',
  tableIndex: 12,
  reports: [
    {
      id: nodeIdOf(3),
      status: {
        state: 'running',
        atMs: 1.5,
        message: 'started',
        error: 'none',
        container: { id: 'c0'.repeat(32), pid: 7, exitCode: -1 },
        runningSinceMs: 2,
        ports: [{ protocol: 'tcp', targetPort: 80, publishedPort: 8080, publishMode: 'host' }],
        addresses: ['172.17.0.2'],
        endpoints: [{ networkId: nodeIdOf(4), mac: '02:42:0a:00:01:05', addresses: ['10.0.1.5'] }],
      },
    },
  ],
  volumes: {
    names: ['shop_pgdata', 'lost'],
    present: [{ name: 'shop_pgdata', createdAtMs: 1_792_000_000_000.25 }],
    remote: ['films'],
  },
  sentAtMs: 3,
  epoch: { counter: 2, id: 'b', parent: 'a' },
  manager: { key: new Uint8Array(32), address: '10.0.0.1:2377' },
}

t.test('a valid session.open message round-trips', async (t) => {
  t.same(readSessionOpen(decode(encode(open))), open)
  const { manager: _manager, ...worker } = open
  t.same(readSessionOpen(decode(encode(worker))), worker)
})

const wrong: readonly (readonly [string, (open: Record<string, unknown>) => unknown, RegExp])[] = [
  ['no session', (sent) => ({ ...sent, session: undefined }), /session/],
  ['a session of 300 characters', (sent) => ({ ...sent, session: 'x'.repeat(300) }), /session/],
  ['no description', (sent) => ({ ...sent, description: 7 }), /description/],
  [
    'a disk more than full',
    (sent) => withDescription(sent, { fullDisk: { percent: 101, freeBytes: 0 } }),
    /percent/,
  ],
  [
    '17 findings',
    (sent) => withDescription(sent, { findings: Array(17).fill(open.description.findings[0]) }),
    /findings/,
  ],
  ['reports that are no list', (sent) => ({ ...sent, reports: {} }), /reports/],
  ['volumes without names', (sent) => ({ ...sent, volumes: { names: [7] } }), /name/],
  [
    'a volume made at no time',
    (sent) => ({ ...sent, volumes: { names: [], present: [{ name: 'a', createdAtMs: 'now' }] } }),
    /createdAtMs/,
  ],
  ['a report of no task', (sent) => ({ ...sent, reports: [{ id: '?' }] }), /id/],
  [
    'a state that is none',
    (sent) => ({ ...sent, reports: [{ id: nodeIdOf(1), status: { state: 'dancing' } }] }),
    /state/,
  ],
  [
    'a manager key too short',
    (sent) => ({ ...sent, manager: { key: new Uint8Array(3), address: 'x' } }),
    /key/,
  ],
  [
    'a manager that is nowhere',
    (sent) => ({ ...sent, manager: { key: new Uint8Array(32), address: 'eth0' } }),
    /address is eth0, must be HOST:PORT/,
  ],
  ['a clock beyond all dates', (sent) => ({ ...sent, sentAtMs: 1e300 }), /sentAtMs/],
  ['a clock that is none', (sent) => ({ ...sent, sentAtMs: Number.NaN }), /sentAtMs/],
  ['a time beyond all dates', (sent) => withStatus(sent, { atMs: -1e17 }), /atMs/],
  [
    'half a process',
    (sent) => withStatus(sent, { container: { id: 'c', pid: 1.5, exitCode: 0 } }),
    /pid/,
  ],
  [
    'labels by the megabyte',
    (sent) => withDescription(sent, { engine: { ...open.description.engine, labels: manyLabels } }),
    /the description of the node has \d+ bytes, but the limit is 262144; use fewer or shorter engine/,
  ],
  ['text', () => 'hello', /session.open/],
]

const manyLabels = Object.fromEntries(
  Array.from({ length: 900 }, (_, at) => [`label-${at}`, 'x'.repeat(1_000)]),
)

function withStatus(sent: Record<string, unknown>, more: object): unknown {
  const [report] = open.reports
  return { ...sent, reports: [{ ...report, status: { ...report?.status, ...more } }] }
}

function withDescription(sent: Record<string, unknown>, more: object): Record<string, unknown> {
  return { ...sent, description: { ...open.description, ...more } }
}

for (const [what, change, message] of wrong) {
  t.test(`${what} is rejected`, async (t) => {
    t.throws(() => readSessionOpen(change(open)), { code: 'bad-request', message })
  })
}

t.test('odd values that an honest node might send are truncated, cleaned or omitted', async (t) => {
  const network = { routes: [], port: 2377, hasAes: false, missing: ['no\x1b[2Jtun\n'] }
  const sent = withDescription(open, {
    hostname: 'w1\r\x1b[31mred',
    network: {
      ...network,
      addresses: ['box.example', '::ffff:10.0.0.9', 'x]y:z', '10.0.0.9:1', 'FD00::1', ''],
    },
  })
  const { description } = readSessionOpen(sent)
  t.equal(description.hostname, 'w1  [31mred')
  t.same(description.network?.addresses, ['10.0.0.9', 'fd00::1'])
  t.same(description.network?.missing, ['no [2Jtun '])
  const { reports } = readSessionOpen(
    withStatus(open, {
      message: `${'x'.repeat(8_191)}\u{1f600}`,
      error: 'a\u202eb\ud800c',
      container: { id: 'web.1.0000000000000000000000003', pid: 1, exitCode: 137 },
      addresses: ['172.17.0.2', 'elsewhere'],
      endpoints: ['zz', '01:00:5e:00:00:01', '00:00:00:00:00:00', '02-42-0A-00-01-05'].map(
        (mac) => ({
          networkId: nodeIdOf(4),
          mac,
          addresses: [],
        }),
      ),
    }),
  )
  const status = reports[0]?.status
  t.equal(status?.message.length, 8_192, 'truncation does not split a character')
  t.ok(status?.message.isWellFormed())
  t.equal(status?.error, 'a b\ufffdc')
  t.equal(status?.container, undefined, 'a container name is not accepted as an ID')
  t.same(status?.addresses, ['172.17.0.2'])
  t.same(status?.endpoints, [{ networkId: nodeIdOf(4), mac: '02:42:0a:00:01:05', addresses: [] }])
})

t.test("the managers' responses are validated too", async (t) => {
  const lists = { tasks: [], removed: [], files: [], removedFiles: [] }
  const assignments = { isComplete: true, ...lists, overlay: noOverlayChange, mesh: noMeshChange }
  const assign = { session: 's', seq: 3, assignments }
  t.same(readAssign(assign), assign)
  const { overlay, mesh, ...older } = assignments
  t.same(
    readAssign({ ...assign, assignments: older }),
    assign,
    'from a manager without overlays and mesh',
  )
  t.throws(() => readAssign({ ...assign, assignments: { tasks: [] } }), { code: 'bad-request' })
  const epoch = { counter: 1, id: 'e', parent: undefined }
  const welcome = { heartbeatMs: 1000, isQuorate: true, table: new Uint8Array(4), epoch }
  t.same(readWelcome(welcome), welcome)
  t.throws(() => readWelcome({ ...welcome, heartbeatMs: -1 }), { message: /heartbeatMs/ })
})

const opened: SessionOpen = readSessionOpen(open)
t.equal(opened.reports.length, 1)

t.test("a container's listening ports are validated and limited", async (t) => {
  const read = (listening: unknown): unknown => {
    const reports = open.reports.map(({ id, status }) => ({ id, status: { ...status, listening } }))
    return readSessionOpen({ ...open, reports }).reports[0]?.status.listening
  }
  const listening = { ports: [3000, 9229], loopbackPorts: [] }
  t.strictSame(read({ ...listening, more: 1 }), listening)
  for (const ports of [[0], [65_536], ['80'], Array(17).fill(80), undefined]) {
    t.throws(() => read({ ...listening, ports }), { code: 'bad-request' }, String(ports))
  }
})
