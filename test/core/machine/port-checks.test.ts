// Tests when a node reports a container port, and how often that report changes.

import t from 'tap'
import { asId, type TaskId } from '../../../core/base/id.ts'
import { checkPorts, type PortState, samplePauseMs } from '../../../core/machine/port-checks.ts'
import type { OpenSocket } from '../../../core/object/port-check.ts'

interface Scenario {
  readonly ports?: readonly number[]
  readonly protocol?: 'udp'
  readonly isDirect?: true
  /** The next two functions take the container's age in seconds. */
  readonly sockets: (second: number) => readonly OpenSocket[]
  /** Whether a client fails on port 80. */
  readonly fails: (second: number) => boolean
}

const tcp = (port: number, address = '0.0.0.0'): OpenSocket => ({ port, address, protocol: 'tcp' })
const taskId = asId<TaskId>('t')
const never = (): boolean => false
const always = (): boolean => true

/** Samples for three hours, and returns each report with its time. */
function run({ ports = [80], protocol, isDirect, sockets, fails }: Scenario) {
  const targets = ports.map(
    (port) => ({ port, protocol: protocol ?? 'tcp', isDirect: !!isDirect }) as const,
  )
  const reports: string[] = []
  let state: PortState | undefined
  let failures = 0
  for (let second = 5; second < 3 * 3600; second += 5) {
    if (fails(second)) failures += 1
    const before = state?.check
    const counted = isDirect ? failures : 0
    state = checkPorts(
      state,
      { addresses: ['172.18.0.2'], targets },
      {
        ageMs: second * 1000,
        sockets: sockets(second),
        refusing:
          isDirect || failures === 0 ? [] : [{ taskId, port: 80, failures, connections: 0 }],
        refused: { tcp: protocol ? 0 : counted, udp: protocol ? counted : 0 },
      },
    )
    const [fault] = state.check?.faults ?? []
    const word = fault === undefined ? 'fine' : fault.isFailing ? 'failing' : 'closed'
    if (state.check !== before) reports.push(`${second} ${word}`)
  }
  return { reports: reports.join(', '), pauseMs: state && samplePauseMs(state) }
}

const elsewhere = () => [tcp(81)]
const cases: readonly (readonly [string, Scenario, string])[] = [
  [
    'a scan of a spare port for a minute is no failure',
    { ports: [80, 81], sockets: elsewhere, fails: (s) => s > 100 && s < 170 },
    '5 closed',
  ],
  [
    'a second port can fail beside a working one',
    { ports: [80, 81], sockets: elsewhere, fails: (s) => s % 60 === 0 },
    '5 closed, 360 failing',
  ],
  ['a dual-stack socket works', { sockets: () => [tcp(80, '::')], fails: never }, ''],
  ['the own address works', { sockets: () => [tcp(80, '172.18.0.2')], fails: never }, ''],
  ['another address is closed', { sockets: () => [tcp(80, '10.0.1.5')], fails: never }, '5 closed'],
  [
    'IPv6 alone is closed',
    { sockets: () => [{ ...tcp(80, '::'), isIp6Only: true }], fails: never },
    '5 closed',
  ],
  [
    'a slow start is not reported',
    { sockets: (s) => (s < 900 ? [] : [tcp(80)]), fails: never },
    '',
  ],
  [
    'constant failures are reported once',
    { sockets: elsewhere, fails: always },
    '5 closed, 35 failing',
  ],
  [
    'the kernel counts for host mode',
    { isDirect: true, sockets: elsewhere, fails: always },
    '5 closed, 40 failing',
  ],
  [
    'the kernel counts for UDP',
    { isDirect: true, protocol: 'udp', sockets: () => [tcp(80)], fails: always },
    '5 closed, 40 failing',
  ],
  ['a burst is no failure', { sockets: elsewhere, fails: (s) => s > 100 && s < 130 }, '5 closed'],
  [
    'a long scan ends before its alert is due',
    { sockets: elsewhere, fails: (s) => s >= 100 && s <= 190 },
    '5 closed, 130 failing, 285 closed',
  ],
  [
    'rare clients do not cause flapping',
    { sockets: elsewhere, fails: (s) => s % (s < 800 ? 240 : 1800) === 0 },
    '5 closed, 720 failing',
  ],
  [
    'regular scans of a spare port are no failure',
    { ports: [80, 81], sockets: elsewhere, fails: (s) => s % 120 === 0 },
    '5 closed',
  ],
  [
    'opening the port ends the failure without a client',
    { sockets: (s) => (s < 600 ? [] : [tcp(80)]), fails: (s) => s < 500 },
    '35 failing, 600 fine',
  ],
  [
    'a port that closes later is reported only with clients',
    { sockets: (s) => [tcp(s < 60 ? 80 : 81)], fails: (s) => s >= 600 },
    '630 failing',
  ],
  ['an open port can fail', { sockets: () => [tcp(80)], fails: (s) => s >= 600 }, '630 failing'],
]

for (const [name, scenario, expected] of cases) {
  t.test(name, async (t) => t.equal(run(scenario).reports, expected))
}

t.test('sockets that change all the time cause few reports', async (t) => {
  const { reports } = run({ sockets: (s) => (s % 15 === 0 ? [] : [tcp(1000 + s)]), fails: never })
  t.ok(reports.split(',').length <= 12, reports)
})

t.test(
  'a working port behind the proxy is not sampled again, and a spare port rarely',
  async (t) => {
    t.equal(run({ sockets: () => [tcp(80)], fails: never }).pauseMs, Infinity)
    t.equal(run({ ports: [80, 81], sockets: elsewhere, fails: never }).pauseMs, 60_000)
  },
)
