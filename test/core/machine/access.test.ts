// Submits random commands of administrators and keys to three managers, with partitions, restarts
// and leader changes. The committed log is then replayed to check two properties:
//
// 1. A deploy key changes no object outside its stack, and leaves no spec that exceeds the grants.
// 2. No command of a key commits after its removal, and every change has exactly one audit record.
//    A command that changes no field has none.

import t from 'tap'
import { equal } from '../../../core/base/equal.ts'
import { CodedError } from '../../../core/base/error.ts'
import { asId } from '../../../core/base/id.ts'
import { below, numberedRandom } from '../../../core/base/random.ts'
import type { Command } from '../../../core/command/command.ts'
import type { EntryData } from '../../../core/machine/manager-events.ts'
import { namespaceLabel } from '../../../core/object/name-scope.ts'
import type { NodeDescription } from '../../../core/object/node.ts'
import type { ClusterObject } from '../../../core/object/object.ts'
import type { ServiceSpec } from '../../../core/object/service.ts'
import type { View } from '../../../core/store/view.ts'
import {
  by,
  keyAuthor,
  keyCommand,
  networkSpec,
  type Parts,
  secretSpec,
  serviceSpec,
  socket,
} from '../command/access/support.ts'
import { SeveralManagers } from './support/several-managers.ts'

const ids = ['n1', 'n2', 'n3']
const stacks = ['shop', 'blog']

/** Maps each grant to the part of a spec that needs it. The image names the grant for the check. */
const features: readonly (readonly [string, Parts])[] = [
  ['', {}],
  ['', {}],
  ['bind:/srv', { container: { mounts: [{ type: 'bind', source: '/srv', target: '/a' }] } }],
  ['capability:SYS_ADMIN', { container: { capabilityAdd: ['CAP_SYS_ADMIN'] } }],
  ['security:privileged', { labels: { 'skep.privileged': 'true' } }],
  ['network:host', { task: { networks: [{ target: asId('host') }] } }],
]

/** Imitates a defect of the leader, by changing how a key's command is submitted. */
type Fault = 'no authorization' | 'no audit' | 'no revocation'

interface Request {
  readonly keyId: string
  readonly stack: string | undefined
  /** Whether the command can succeed without changing a field. */
  readonly mayChangeNothing: boolean
  readonly outcome: () => unknown
}

function story(seed: number, fault?: Fault): { violations: Set<string>; commitCount: number } {
  const [cluster, random] = [new SeveralManagers(ids), numberedRandom(seed)]
  const pick = <T>(all: readonly T[]): T | undefined => all[below(random, Math.max(1, all.length))]
  for (const id of ids) {
    const description: NodeDescription = {
      hostname: id,
      stateLevel: 4,
      platform: { architecture: 'x86_64', os: 'linux' },
      resources: { nanoCpus: 1, memoryBytes: 1 },
      engine: { version: '1', labels: {}, plugins: [] },
      runtime: 'embedded',
      agentVersion: '1',
    }
    cluster.submit('n1', {
      type: 'node.describe',
      id: asId(id),
      description,
      address: '10.0.0.1',
    })
  }
  const root = cluster.submit('n1', by(socket, keyCommand('root', { role: 'admin' }))).id
  const requests = new Map<string, Request>()

  const randomSpec = (name: string): ServiceSpec => {
    const at = below(random, features.length)
    const parts = features[at]?.[1]
    return serviceSpec(name, { ...parts, container: { ...parts?.container, image: `good:${at}` } })
  }
  const deployment = (view: View, stack: string): Command | undefined => {
    const name = `${pick([stack, stack, stack, ...stacks])}_${below(random, 3)}`
    const found = view.named('service', name)
    const [secret, network] = [view.named('secret', name), view.named('network', name)]
    const change =
      found && ({ type: 'service.update', id: found.id, version: found.version } as const)
    return pick<Command | undefined>([
      found
        ? { type: 'service.remove', id: found.id }
        : { type: 'service.create', spec: randomSpec(name) },
      change
        ? { ...change, spec: randomSpec(name), rollback: false }
        : { type: 'service.create', spec: randomSpec(name) },
      change && { ...change, spec: randomSpec(name), rollback: true },
      change && {
        ...change,
        spec: { ...randomSpec(name), labels: { [namespaceLabel]: pick(stacks) ?? '' } },
        rollback: false,
      },
      secret
        ? { type: 'secret.remove', id: secret.id }
        : { type: 'secret.create', spec: secretSpec(name) },
      network
        ? { type: 'network.remove', id: network.id }
        : { type: 'network.create', spec: networkSpec(name) },
    ])
  }
  const administration = (view: View, stack: string, step: number): Command | undefined => {
    const grants = [pick(features.slice(2))?.[0] ?? '']
    const key = pick(view.all('credential').filter(({ id, ended }) => id !== root && !ended))
    return pick<Command | undefined>([
      { type: 'stack.allow', stack, grants },
      { type: 'stack.deny', stack, grants },
      { ...keyCommand(`k${step}`, { role: 'deploy', stack }), isHostAccessAllowed: true },
      { ...keyCommand(`k${step}`, { role: 'deploy', stack }), isHostAccessAllowed: true },
      key && { type: 'key.remove', id: key.id },
    ])
  }

  for (let step = 0; step < 600; step++) {
    const id = pick(ids) ?? ''
    const event = below(random, 60)
    if (event === 0) cluster.manager(id).isCut = true
    if (event === 1) cluster.add(id, { restored: cluster.stored(id) })
    if (event === 2) cluster.handOver(id)
    if (event > 56) for (const each of ids) cluster.manager(each).isCut = false
    cluster.advance(pick([0, 0, 10, 200]) ?? 0)
    // A leader that is cut off keeps accepting commands for a while.
    const manager = pick(
      ids.map((each) => cluster.manager(each)).filter(({ machine }) => machine.isReady),
    )
    if (manager === undefined) continue
    const { view } = manager.machine
    const key = below(random, 4) === 0 ? view.get('credential', root) : pick(view.all('credential'))
    if (key?.type !== 'key') continue
    const stack = key.rights.role === 'deploy' ? key.rights.stack : undefined
    const target = stack ?? pick(stacks) ?? ''
    const isAdministration = below(random, stack === undefined ? 2 : 10) === 0
    const command = isAdministration ? administration(view, target, step) : deployment(view, target)
    if (command === undefined) continue
    const isRoot = fault === 'no authorization' || (fault === 'no revocation' && key.ended)
    // The address identifies the request in the audit trail.
    const sent = by(keyAuthor(isRoot ? root : key.id, `request ${step}`), command)
    const requestId = cluster.post(manager.id, fault === 'no audit' ? command : sent)
    requests.set(`request ${step}`, {
      keyId: key.id,
      stack,
      mayChangeNothing: command.type === 'service.update' || command.type === 'stack.allow',
      outcome: () => manager.answers.get(requestId),
    })
  }
  for (const id of ids) cluster.manager(id).isCut = false
  cluster.advance(10_000)
  const log = cluster
    .leader()
    .entries.flatMap((entry) => ('data' in entry && entry.data ? [entry.data as EntryData] : []))
  return replay(log, requests)
}

function replay(
  log: readonly EntryData[],
  requests: ReadonlyMap<string, Request>,
): ReturnType<typeof story> {
  const [objects, violations] = [new Map<string, ClusterObject>(), new Set<string>()]
  const recorded = new Set<string>()
  let commitCount = 0
  for (const { changes = [] } of log) {
    const edits = changes.map((change) => {
      const after = change.type === 'put' ? change.object : undefined
      const id = change.type === 'put' ? change.object.id : change.id
      return { id, before: objects.get(id), after }
    })
    const records = edits.flatMap(({ after }) => (after?.kind === 'audit' ? [after] : []))
    const isByPerson = edits.some(({ before, after }) => {
      if (before?.kind === 'service' && after?.kind === 'service')
        return !equal(before.spec, after.spec)
      if (before?.kind === 'stack' && after?.kind === 'stack')
        return !equal(before.grants, after.grants)
      return /^(service|secret|credential|stack)$/.test((after ?? before)?.kind ?? '')
    })
    if (records.some(({ action, fields }) => action === 'updated' && fields.length === 0))
      violations.add('empty record')
    const from = records[0]?.from ?? ''
    if (records.length > 1 || (isByPerson && records.length === 0) || recorded.has(from))
      violations.add('audit')
    const request = requests.get(from)
    if (request !== undefined) {
      recorded.add(from)
      const key = objects.get(request.keyId)
      if (key?.kind !== 'credential' || key.ended !== undefined) violations.add('revocation')
    }
    const stack = request?.stack
    if (stack !== undefined) {
      commitCount++
      for (const { before, after } of edits) {
        if (![before, after].every((each) => each === undefined || isInside(each, stack)))
          violations.add('stack')
        if (after?.kind === 'service' && exceeds(after, objects.get(stack)))
          violations.add('grants')
      }
    }
    for (const { id, after } of edits)
      after === undefined ? objects.delete(id) : objects.set(id, after)
  }
  for (const [from, { outcome, mayChangeNothing }] of requests) {
    const answer = outcome()
    if (answer === undefined || (answer instanceof CodedError && answer.code === 'no-leader'))
      continue
    const isRefused = answer instanceof CodedError
    if (recorded.has(from) ? isRefused : !isRefused && !mayChangeNothing) violations.add('audit')
  }
  return { violations, commitCount }
}

function isInside(object: ClusterObject, stack: string): boolean {
  if (object.kind === 'task') return object.serviceName.startsWith(`${stack}_`)
  if (object.kind !== 'service' && object.kind !== 'secret' && object.kind !== 'network')
    return object.kind === 'audit'
  return object.spec.name.startsWith(`${stack}_`) && object.spec.labels[namespaceLabel] === stack
}

function exceeds(
  service: Extract<ClusterObject, { kind: 'service' }>,
  stack?: ClusterObject,
): boolean {
  const granted = ['', ...(stack?.kind === 'stack' ? stack.grants : [])]
  // Only an automatic rollback can restore the previous spec without its grants.
  const older = equal(service.healthySpec, service.previousSpec) ? undefined : service.healthySpec
  return [service.spec, older].some((spec) => {
    const [grant = '', parts] = features[Number(spec?.task.container.image.split(':')[1])] ?? []
    // One kind of update replaces all labels.
    const isLost = parts?.labels !== undefined && spec?.labels['skep.privileged'] === undefined
    return !isLost && !granted.includes(grant)
  })
}

t.test('keys stay within their stacks, and every change has one audit record', async (t) => {
  let total = 0
  for (let seed = 1; seed <= 10; seed++) {
    const { violations, commitCount } = story(seed)
    t.strictSame([...violations], [], `seed ${seed}`)
    total += commitCount
  }
  t.ok(total > 250, `${total} commands of deploy keys were committed`)
})

t.test('the check finds planted faults', async (t) => {
  const found = (fault: Fault): readonly string[] => [...story(1, fault).violations]
  t.ok(['stack', 'grants'].every((each) => found('no authorization').includes(each)))
  t.ok(found('no revocation').includes('revocation'))
  t.ok(found('no audit').includes('audit'))
})
