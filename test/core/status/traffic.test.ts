// Tests how the reports about failing ports become problems, notes and warnings.

import t from 'tap'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { blockedPortsFinding } from '../../../core/object/blocked-ports.ts'
import { featurePluginType, type NodeDescription } from '../../../core/object/node.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { OpenSocket, PortCheck } from '../../../core/object/port-check.ts'
import type { Task } from '../../../core/object/task.ts'
import { conditionsOf } from '../../../core/status/conditions.ts'
import { notesOf } from '../../../core/status/notes.ts'
import { nodeReportsOf, portWarnings } from '../../../core/status/port-faults.ts'
import { manager, minutesAgo, nowMs, service, task, viewOf } from './objects.ts'

const plugins = [{ type: featurePluginType, name: 'port-checks' }]
const node = (says: Partial<NodeDescription> = {}) =>
  manager('n1', {
    updatedAtMs: nowMs,
    says: { engine: { version: '1', labels: {}, plugins }, stateLevel: 4, ...says },
  })
const web = service('web')
const port = {
  protocol: 'tcp',
  targetPort: 80,
  publishedPort: 8081,
  publishMode: 'ingress',
} as const
const socket = (address: string, port = 80): OpenSocket => ({ address, port, protocol: 'tcp' })
const check = (sockets: readonly OpenSocket[], fault = {}): PortCheck => ({
  faults: [{ port: 80, protocol: 'tcp', isOpen: false, isFailing: true, ...fault }],
  sockets,
  hasOpenedAny: false,
})
const running = (portCheck?: PortCheck, more: Partial<Task> = {}, of = web): Task =>
  task(of, portCheck ? { portCheck } : {}, { nodeId: asId<NodeId>('n1'), ports: [port], ...more })
const statusOf = (...objects: ClusterObject[]) => conditionsOf(viewOf(objects), { nowMs })
const elsewhere = [socket('0.0.0.0', 3000)]

t.test('the problem names the sockets on which the program listens', async (t) => {
  const cases: readonly (readonly [PortCheck, string])[] = [
    [check(elsewhere), 'listens on 0.0.0.0:3000'],
    [
      check([socket('127.0.0.1'), ...elsewhere]),
      'listens only on 127.0.0.1:80, inside its container',
    ],
    [check([{ ...socket('::'), isIp6Only: true }]), 'listens on [::]:80 for IPv6 only'],
    [check([socket('10.0.1.5')]), 'listens only on 10.0.1.5:80'],
    [
      check([{ ...socket('0.0.0.0'), protocol: 'udp' }]),
      'listens on 0.0.0.0:80/udp, with UDP instead of TCP',
    ],
    [check([]), 'does not listen on any port'],
    [
      check([socket('::')], { isOpen: true }),
      'does not accept connections, although it listens on [::]:80',
    ],
  ]
  for (const [portCheck, text] of cases) {
    const message = `web has failing connections: port 8081 forwards to container port 80, but web.1 ${text}.`
    t.match(statusOf(node(), web, running(portCheck)).conditions, [
      { kind: 'traffic', subject: 'web', serviceId: web.id, message, isUrgent: true },
    ])
  }
})

t.test('one bad replica is named, and is not urgent', async (t) => {
  const two = { ...web, spec: { ...web.spec, mode: { type: 'replicated', replicas: 2 } } } as const
  const { conditions } = statusOf(node(), two, running(), running(check(elsewhere), { slot: 2 }))
  t.match(conditions, [{ message: /on 1 of 2 tasks: .* web\.2 /, isUrgent: false }])
})

t.test('a program without sockets is starting for five minutes', async (t) => {
  const since = (minutes: number) => {
    const { status, ...rest } = running(check([]))
    return statusOf(node(), web, {
      ...rest,
      status: { ...status, runningSinceMs: minutesAgo(minutes) },
    })
  }
  t.same(since(4).conditions, [])
  t.match(since(4).transitions, [{ kind: 'traffic' }])
  t.match(since(6).conditions, [{ kind: 'traffic', sinceMs: minutesAgo(1) }])
})

t.test('an unused port gets a warning, and a note unless it is a spare', async (t) => {
  for (const hasOpenedAny of [false, true]) {
    const unused = running({ ...check(elsewhere, { isFailing: false }), hasOpenedAny })
    const view = viewOf([node(), web, unused])
    const { conditions, transitions, notes = [] } = conditionsOf(view, { nowMs })
    t.same([conditions, transitions], [[], []])
    t.same(
      notes.map(({ serviceId }) => serviceId),
      hasOpenedAny ? [] : [web.id],
    )
    t.match(portWarnings(view, unused, nodeReportsOf(view)), [/^port 8081 forwards/])
  }
})

t.test('the report of a node that was rolled back is ignored', async (t) => {
  t.same(statusOf(manager('n1'), web, running(check(elsewhere))).conditions, [])
})

t.test(
  'a task that does not answer is a problem of its domain until the route changes',
  async (t) => {
    const conditionsWith = (protocol: string) => {
      const labels = {
        'skep.host': 'a.lan:80,b.lan:80',
        'skep.host.https': 'off',
        'skep.host.protocol': protocol,
      }
      const site = { ...web, spec: { ...web.spec, labels } }
      const one = running(undefined, { ports: [] }, site)
      const unansweredTasks = [{ taskId: one.id, port: 80, protocol: 'h2c' }] as const
      return statusOf(node({ unansweredTasks }), site, one).conditions
    }
    t.equal(conditionsWith('h2c').length, 1)
    t.match(conditionsWith('h2c'), [
      { kind: 'host', subject: 'a.lan', sinceMs: nowMs, message: /valid H2C/ },
    ])
    t.same(conditionsWith('http'), [])
  },
)

t.test('nodes whose firewalls block the same port share a note', async (t) => {
  const says = { findings: [blockedPortsFinding('8081', 'ufw allow 8081')] }
  const view = viewOf(['n1', 'n2', 'n3'].map((name) => manager(name, { says })))
  t.same(notesOf(view, { nowMs }), [
    'The firewall on n1, n2 and n3 has no rule that allows the published port 8081, so other machines may be unable to connect. Suggested fix there: ufw allow 8081',
  ])
})
