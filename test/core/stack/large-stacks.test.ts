// Tests that large requests are either refused, or cause work that grows linearly and is done in parts.

import t from 'tap'
import { limits } from '../../../core/base/limits.ts'
import { nextBatch } from '../../../core/command/stack/steps.ts'
import { validateService } from '../../../core/spec/validate-service.ts'
import { createWorkloadCheck } from '../../../core/spec/workload.ts'
import { formatPlan, parseDeployRequest } from '../../../core/stack/plan-json.ts'
import { proposeDeployment, type StackProposal } from '../../../core/stack/proposal.ts'
import { stackStateOf } from '../../../core/stack/state.ts'
import { largeStacks, serviceJson, times } from '../../support/large-stacks.ts'
import { Site, stack } from './support/site.ts'

function propose({ cluster: { view, nowMs } }: Site, body: object): StackProposal {
  const request = parseDeployRequest(body, stack, () => undefined)
  const addWorkload = createWorkloadCheck('stack')
  for (const { spec } of request.services) {
    validateService(spec)
    addWorkload(spec)
  }
  return proposeDeployment(view, stackStateOf(view, stack, false), request, {
    isFromSource: false,
    isGuarded: false,
    token: `t${nowMs}`,
    nowMs,
    imageWarnings: [],
    warningsOf: () => [],
  })
}

/** Measures work without a clock, as the total length of the arrays that are searched or mapped. */
function countWork(work: () => void): number {
  const names = ['includes', 'indexOf', 'find', 'some', 'filter', 'map', 'flatMap', 'reduce']
  const originals = Object.fromEntries(names.map((name) => [name, Reflect.get([], name)]))
  let count = 0
  for (const name of names) {
    Reflect.set(Array.prototype, name, function (this: unknown[], ...args: unknown[]) {
      count += this.length
      return originals[name].apply(this, args)
    })
  }
  try {
    work()
  } finally {
    Object.assign(Array.prototype, originals)
  }
  return count
}

const nowhere = { Placement: { Constraints: ['node.hostname==none'] } }

for (const [name, { countMax, build }] of Object.entries(largeStacks)) {
  t.test(`the work of a plan grows linearly with ${name}`, async (t) => {
    const workOf = (count: number): number => {
      const site = new Site()
      // These files have not been uploaded, so they can only be previewed.
      if (name !== 'files') site.apply(propose(site, build(count, 1)))
      site.run(0.2)
      const bodies = [build(count, 1), build(count, 2), { ...build(count, 2), Prune: true }]
      return countWork(() => {
        for (const body of bodies) formatPlan(propose(site, body).plan)
      })
    }
    const count = Math.min(countMax, 80)
    const [small, large] = [workOf(count / 4), workOf(count)]
    t.ok(large < 4.3 * small, `${small} grows to ${large}`)
  })
}

t.test('a short request for too much work is refused with the amount and the limit', async (t) => {
  const mounts = times(3, (at) => ({ Type: 'tmpfs', Target: `/${at}` }))
  const rows = [
    [times(2_001, serviceJson), /Services: has 2001 items, but the limit is 2000/],
    [
      times(2, (at) => serviceJson(at, { replicas: 6_000 })),
      /shop_s1 brings the stack to 12000 tasks/,
    ],
    [
      [serviceJson(0, { replicas: 100, container: { Env: ['A'.repeat(500_000)] } })],
      /bytes of settings/,
    ],
    [[serviceJson(0, { replicas: 200, container: { Args: times(9_000, () => '') } })], /values/],
    [
      [serviceJson(0, { replicas: 10_000, container: { Mounts: mounts } })],
      /^service shop_s0 has 30000 mounts, counting every replica, but the limit is 20000: use fewer replicas, or split the service$/,
    ],
    [
      times(99, (at) => serviceJson(at, { container: { Env: ['A={{range 9999}}{{end}}'] } })),
      /template steps/,
    ],
    [
      [serviceJson(0, { container: { Env: [`A={{if 0}}${'{{1}}'.repeat(99_999)}{{end}}`] } })],
      /too complex/,
    ],
    [times(3, (at) => serviceJson(at, { labels: { caddy: 'a,'.repeat(30_000) } })), /90000 words/],
    [[serviceJson(0, { container: { Dir: 'a'.repeat(20_000) } })], /Dir: has 20000 characters/],
  ] as const
  const site = new Site()
  for (const [Services, message] of rows) t.throws(() => propose(site, { Services }), { message })
  const Files = times(8_000, (at) => ({
    Name: `shop_${at}`,
    Labels: { a: '', b: '', c: '', d: '' },
  }))
  t.throws(() => propose(site, { Files }), { message: /32000 labels/ })
})

t.test('a few services with many replicas are applied in several batches', async (t) => {
  const site = new Site()
  const batchOf = (replicas: number): number => {
    const { plan } = propose(site, { Services: times(10, (at) => serviceJson(at, { replicas })) })
    return nextBatch(site.cluster.view, plan, 0).steps.length
  }
  t.same([batchOf(50), batchOf(400), batchOf(1_000)], [10, 2, 1])
  const { plan } = propose(site, { Services: times(limits.stackServicesMax, serviceJson) })
  t.equal(nextBatch(site.cluster.view, plan, 0).steps.length, 50, 'a long plan has short batches')
})

t.test('the largest service gets its tasks in several passes, and can be removed', async (t) => {
  const site = new Site()
  const taskCount = (): number => site.cluster.view.all('task').length
  const container = { Env: ['A'.repeat(limits.workloadBytesMax / 101)] }
  site.apply(
    propose(site, { Services: [serviceJson(0, { replicas: 100, container, task: nowhere })] }),
  )
  t.ok(taskCount() < 50, `${taskCount()} tasks at first`)
  site.run(6)
  t.equal(taskCount(), 100)
  site.cluster.submit({ type: 'service.remove', id: site.service('s0').id })
  site.run(1)
  t.equal(taskCount(), 0)
})

t.test('scaling down takes linear work', async (t) => {
  const workOf = (replicas: number): number => {
    const site = new Site()
    const scale = (count: number) =>
      site.apply(propose(site, { Services: [serviceJson(0, { replicas: count, task: nowhere })] }))
    scale(replicas)
    site.run(1)
    return countWork(() => scale(0))
  }
  t.ok(workOf(800) < 4.3 * workOf(200))
})

t.test('an update of replicas that find no node takes few passes', async (t) => {
  const site = new Site()
  const deploy = (version: number) => {
    const container = { Env: [`A=${version}`] }
    site.apply(
      propose(site, { Services: [serviceJson(0, { replicas: 200, container, task: nowhere })] }),
    )
    site.run(10)
  }
  deploy(1)
  const before = site.cluster.entryCount
  deploy(2)
  t.ok(site.cluster.entryCount - before < 40, `${site.cluster.entryCount - before} log entries`)
  t.match(site.service('s0').updateStatus?.message, '200 tasks that could not be scheduled')
})

t.test('a protection passes to the heir of a volume that many services have shared', async (t) => {
  const site = new Site()
  const shared = { data: ['shop_data'], labels: { 'skep.volume.shared': 'true' } }
  site.deploy(Object.fromEntries(times(12, (at) => [`s${at}`, shared])))
  site.change('s9', { labels: { 'skep.volume.copies': '2' } })
  site.deploy({ heir: shared })
  t.equal(site.service('heir').spec.labels['skep.volume.copies'], '2')
})
