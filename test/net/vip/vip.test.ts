// Tests VIP plans: the index of each task, the nftables operations between two plans, and the flows
// that must be deleted. The operations run against a model of nftables that is as strict as the
// kernel.

import t from 'tap'
import { asId, type NetworkId, type NodeId, type ServiceId } from '../../../core/base/id.ts'
import type { NetworkState } from '../../../core/dispatch/overlay.ts'
import type { ConntrackFlow } from '../../../net/linux/netlink/conntrack.ts'
import {
  encodeNftBatch,
  type NftElement,
  type NftOperation,
} from '../../../net/linux/netlink/nftables.ts'
import {
  type NetworkVips,
  noVips,
  planVips,
  type VipPlan,
  vipDifference,
} from '../../../net/vip/vip.ts'
import { flowsToDelete, strayFlows } from '../../../net/vip/vip-flows.ts'
import { removeVips, vipBatch } from '../../../net/vip/vip-rules.ts'
import { vipStep } from '../../../net/vip/vip-step.ts'
import { fc } from '../../support/fast-check.ts'
import { Visits } from '../../support/visits.ts'

/**
 * Maps each service to its VIPs and tasks. The task "11" serves at 10.0.0.11 and fd00::11, and
 * "-12" is not serving.
 */
type Plan = Readonly<Record<string, { readonly vips: readonly string[]; readonly tasks: string }>>

/** `gone` lists removed services, whose tasks may still exist. */
function stateOf(plan: Plan, gone: readonly string[] = []): NetworkState {
  const names = Object.keys(plan)
  const endpoints = names.flatMap((name) =>
    (plan[name]?.tasks ?? '').split(' ').flatMap((word) => {
      const number = word.replace('-', '')
      if (number === '') return []
      const addresses = [`10.0.0.${number}`, `fd00::${number}`]
      const one = { id: `${name}.${number}`, nodeId: asId<NodeId>('n'), mac: '', addresses }
      const parts = { names: [], serviceId: asId<ServiceId>(name), isServing: !word.includes('-') }
      return [{ ...one, ...parts }]
    }),
  )
  const services = names
    .filter((name) => !gone.includes(name))
    .map((name) => ({
      id: asId<ServiceId>(name),
      name,
      aliases: [],
      vips: plan[name]?.vips ?? [],
    }))
  const id = asId<NetworkId>('net')
  return {
    network: {
      id,
      name: 'net',
      vni: 4096,
      isInternal: false,
      isAttachable: false,
      subnets: [{ subnet: '10.0.0.0/24', gateway: '10.0.0.1' }],
    },
    endpoints: new Map(endpoints.map((each) => [each.id, each])),
    services: new Map(services.map((each) => [each.id, each])),
  }
}

const vip = '10.0.0.200'

function web(tasks: string): Plan {
  return { web: { vips: [vip], tasks } }
}

/** Applies the states in order and returns the final plan. */
function live(...states: readonly NetworkState[]): VipPlan {
  let vips: NetworkVips | undefined
  for (const state of states) vips = planVips(state, vips)
  return vips?.plan ?? noVips
}

function backends(plan: VipPlan): string {
  return (plan.get(vip)?.backends ?? []).map((address) => address.split('.')[3]).join(' ')
}

t.test('tasks keep their indexes, and a freed index is reused', async (t) => {
  const rows: readonly (readonly [what: string, steps: readonly string[], want: string])[] = [
    ['the first', ['11 12 13'], '11 12 13'],
    ['one more', ['11 12', '11 12 13'], '11 12 13'],
    ['another order', ['11 12 13', '13 11 12'], '11 12 13'],
    ['one replaced', ['11 12 13', '11 13 14'], '11 14 13'],
    ['one less: the last takes its place', ['11 12 13', '12 13'], '13 12'],
    ['the last is the one that goes', ['11 12 13', '11 12'], '11 12'],
    ['all but one', ['11 12 13 14', '13'], '13'],
    ['all', ['11 12', ''], ''],
    ['others', ['11 12', '13 14 15'], '13 14 15'],
    ['only those that serve', ['11 -12 13'], '11 13'],
  ]
  for (const [what, steps, want] of rows) {
    t.equal(backends(live(...steps.map((tasks) => stateOf(web(tasks))))), want, what)
  }
})

t.test(
  'a VIP has only tasks of its IP version, and a service without a VIP has no row',
  async (t) => {
    const plan = live(
      stateOf({
        web: { vips: [vip, 'FD00::0:200'], tasks: '11 -12' },
        db: { vips: [], tasks: '13' },
      }),
    )
    t.same([...plan.keys()], [vip, 'fd00::200'])
    const row = plan.get('fd00::200')
    t.same(row?.backends, ['fd00::11'])
    t.same(row?.others, ['fd00::12'])
  },
)

t.test('the VIP of a removed service rejects traffic until its last task is gone', async (t) => {
  const before = stateOf(web('11 12'))
  const removed = stateOf(web('-11 12'), ['web'])
  const plan = live(before, removed)
  t.equal(backends(plan), '')
  t.same(plan.get(vip)?.others, ['10.0.0.11', '10.0.0.12'])
  t.same([...live(before, removed, stateOf({})).keys()], [])
})

t.test(
  'flows are deleted when their task is gone, and UDP and ICMP flows when it stops serving',
  async (t) => {
    const flow = (address: string): object => ({ originalDestination: vip, replySource: address })
    const endless = (address: string): object[] =>
      ['udp', 'icmp', 'icmpv6'].map((protocol) => ({ ...flow(address), protocol }))
    const rows: readonly (readonly [what: string, a: Plan, b: Plan, want: readonly object[]])[] = [
      ['nothing changes', web('11 12'), web('11 12'), []],
      ['one more', web('11'), web('11 12'), []],
      ['one gone', web('11 12'), web('12'), [flow('10.0.0.11')]],
      ['one stops', web('11 12'), web('-11 12'), endless('10.0.0.11')],
      ['one that stopped is gone', web('-11 12'), web('12'), [flow('10.0.0.11')]],
      ['a task is still stopping', web('-11 12'), web('-11 12'), []],
      ['one serves again', web('-11'), web('11'), []],
      ['a new VIP with flows from before its map', {}, web('11'), [flow(vip)]],
      [
        'the VIP is another service now',
        web('11'),
        { other: { vips: [vip], tasks: '13' } },
        [flow('10.0.0.11')],
      ],
    ]
    for (const [what, a, b, want] of rows) {
      const before = planVips(stateOf(a))
      const { from, to } = vipDifference([before.plan], [planVips(stateOf(b), before).plan])
      t.same(flowsToDelete(from, to), want, what)
    }
  },
)

t.test('flows left by an earlier agent are checked against the plan', async (t) => {
  const state = stateOf({ ...web('11 -12'), old: { vips: [], tasks: '' } })
  const flow = (destination: string, source: string, protocol = 17): ConntrackFlow => ({
    version: 4,
    protocol,
    original: { source: '10.0.0.7', destination },
    reply: { source, destination: '10.0.0.7' },
  })
  const rows: readonly (readonly [what: string, flow: ConntrackFlow, isStray: boolean])[] = [
    ['to a serving task', flow(vip, '10.0.0.11'), false],
    ['UDP to a stopping task', flow(vip, '10.0.0.12'), true],
    ['TCP to a stopping task', flow(vip, '10.0.0.12', 6), false],
    ['to a removed task', flow(vip, '10.0.0.13', 6), true],
    ['from before there was a map', flow(vip, vip), true],
    ['to a removed VIP', flow('10.0.0.201', '10.0.0.11'), true],
    ['to a task itself', flow('10.0.0.11', '10.0.0.11'), false],
    ["the engine's own", flow('127.0.0.11', '127.0.0.11'), false],
    ['a DNS query to the gateway', flow('10.0.0.1', '127.0.0.53'), false],
    ['redirected elsewhere', flow('192.0.2.1', '10.0.0.11'), false],
  ]
  for (const [what, one, isStray] of rows) {
    t.equal(strayFlows([one], live(state), [state]).length, isStray ? 1 : 0, what)
  }
})

// nftables

/** A model of the kernel's sets and chains, indexed by name. */
class Model {
  readonly tables = new Map<
    string,
    { sets: Map<string, Map<string, string>>; chains: Set<string> }
  >()

  run(operations: readonly NftOperation[]): void {
    for (const operation of operations) this.#one(operation)
    // At the end of a batch, every chain that a verdict refers to must exist.
    for (const { sets, chains } of this.tables.values()) {
      for (const data of [...sets.values()].flatMap((set) => [...set.values()])) {
        const chain = /"chain":"([^"]+)"/.exec(data)?.[1]
        if (chain !== undefined && !chains.has(chain)) throw new Error(`no chain ${chain}`)
      }
    }
  }

  #one(operation: NftOperation): void {
    const where = 'of' in operation ? operation.of : operation
    const name = `${where.family} ${where.table}`
    if (operation.type === 'add-table') {
      if (!this.tables.has(name)) this.tables.set(name, { sets: new Map(), chains: new Set() })
      return
    }
    const table = this.tables.get(name)
    if (table === undefined) throw new Error(`no table ${name}`)
    switch (operation.type) {
      case 'delete-table':
        this.tables.delete(name)
        return
      case 'add-set':
        table.sets.set(operation.set, new Map())
        return
      case 'add-chain':
        table.chains.add(operation.chain)
        return
      case 'delete-chain':
        if (!table.chains.delete(operation.chain)) throw new Error(`no chain ${operation.chain}`)
        return
      case 'add-elements':
      case 'delete-elements': {
        const set = table.sets.get(operation.of.set)
        if (set === undefined) throw new Error(`no set ${operation.of.set}`)
        const isAdd = operation.type === 'add-elements'
        for (const element of operation.elements) changeSet(set, element, isAdd)
        return
      }
      default:
    }
  }
}

function changeSet(set: Map<string, string>, element: NftElement, isAdd: boolean): void {
  const key = element.key.join(' . ')
  if (isAdd === set.has(key)) throw new Error(`${key} is ${isAdd ? 'there already' : 'not there'}`)
  if (isAdd) set.set(key, JSON.stringify(element.data ?? ''))
  else set.delete(key)
}

/** Returns the model's contents in a canonical order. */
function contents(model: Model): object {
  return [...model.tables].map(([name, { sets, chains }]) => ({
    name,
    chains: [...chains].sort(),
    sets: [...sets].map(([set, elements]) => ({ set, elements: [...elements].sort() })),
  }))
}

t.test('incremental updates always produce the same tables as a fresh installation', async (t) => {
  const tasks = fc
    .subarray(['11', '12', '-13', '14', '-15', '16', '17'])
    .map((list) => list.join(' '))
  const step = fc.record({
    web: tasks,
    db: tasks,
    hasDb: fc.boolean(),
    isWebGone: fc.boolean(),
  })
  const check = (
    steps: readonly (typeof step extends fc.Arbitrary<infer T> ? T : never)[],
  ): void => {
    const model = new Model()
    // The VIP of a second network shares one of the chains.
    const other = live(stateOf({ cache: { vips: ['10.0.1.200'], tasks: '31 32' } }))
    let vips = planVips(stateOf({}))
    model.run(vipBatch(undefined, [vips.plan, other]))
    for (const { web, db, hasDb, isWebGone } of steps) {
      const state = stateOf(
        {
          web: { vips: [vip, 'fd00::200'], tasks: web },
          ...(hasDb ? { db: { vips: ['10.0.0.201'], tasks: db } } : {}),
        },
        isWebGone ? ['web'] : [],
      )
      const next = planVips(state, vips)
      model.run(vipBatch([vips.plan, other], [next.plan, other]))
      const fresh = new Model()
      fresh.run(vipBatch(undefined, [next.plan, other]))
      t.strictSame(contents(model), contents(fresh))
      vips = next
      if (vipBatch([vips.plan], [planVips(structuredClone(state), vips).plan]).length > 0)
        t.fail('an unchanged state should produce no operations')
    }
    model.run(removeVips)
    if (model.tables.size > 0) t.fail('all tables should have been removed')
  }
  t.doesNotThrow(() =>
    fc.assert(fc.property(fc.array(step, { maxLength: 8 }), check), { numRuns: 100 }),
  )
})

t.test('replacing one of many tasks changes only one map element', async (t) => {
  const all = Array.from({ length: 200 }, (_, index) => String(index + 1))
  const before = planVips(stateOf(web(all.join(' '))))
  const next = planVips(stateOf(web([...all.slice(1), '250'].join(' '))), before)
  const elements = vipBatch([before.plan], [next.plan]).map((operation) =>
    'elements' in operation ? operation.elements.length : 0,
  )
  t.same(elements, [1, 1])
})

t.test('containers on the same networks share one step, and its messages', async (t) => {
  const before = planVips(stateOf(web('1 2')))
  const [from, to] = [before.plan, planVips(stateOf(web('1')), before).plan]
  const other = planVips(stateOf({ db: { vips: ['10.0.1.99'], tasks: '9' } })).plan
  const step = vipStep([from, other], [to, other])
  t.same(step.operations, vipBatch([from, other], [to, other]))
  t.same(step.flows, flowsToDelete(from, to))
  t.equal(vipStep([from, other], [to, other]), step)
  t.equal(encodeNftBatch(step.operations), encodeNftBatch(step.operations))
  t.same(
    vipStep([from], [to]).operations,
    vipBatch([from], [to]),
    'containers on other networks get another step',
  )
})

t.test('only the service whose task has changed is examined', async (t) => {
  const numbers = Array.from({ length: 100 }, (_, index) => index + 1)
  const whole = stateOf(
    Object.fromEntries(
      numbers.map((each) => [`s${each}`, { vips: [`10.0.1.${each}`], tasks: `${each}` }]),
    ),
  )
  const visits = new Visits()
  const services = new Map([...whole.services].map(([id, each]) => [id, visits.watch(each, id)]))
  const before = planVips({ ...whole, services })
  const endpoints = new Map(whole.endpoints)
  endpoints.delete('s7.7')
  visits.take()
  const next = planVips({ ...whole, services, endpoints }, before)
  t.same(visits.take(), ['s7'])
  const { from, to } = vipDifference([before.plan], [next.plan])
  t.same([...from.keys(), ...to.keys()], ['10.0.1.7', '10.0.1.7'])
})

t.test('the flows to a task are deleted when its replacement inherits the address', async (t) => {
  const state = stateOf(web('-11'))
  const before = planVips(state)
  const endpoints = new Map(
    [...state.endpoints.values()].map((one) => ['new', { ...one, id: 'new' }]),
  )
  const after = planVips({ ...state, endpoints }, before)
  t.match(flowsToDelete(before.plan, after.plan), [
    { originalDestination: vip, replySource: '10.0.0.11', protocol: undefined },
  ])
})

t.test('the TCP flows to an orphaned task stay until its endpoint is removed', async (t) => {
  const state = stateOf(web('11'))
  const before = planVips(state)
  const orphans = [...state.endpoints.values()].map(({ serviceId, ...one }) => ({
    ...one,
    orphanOf: asId<ServiceId>(serviceId ?? ''),
    isServing: false,
  }))
  const lost = planVips(
    { ...state, endpoints: new Map(orphans.map((one) => [one.id, one])) },
    before,
  )
  t.equal(backends(lost.plan), '')
  t.same(
    flowsToDelete(before.plan, lost.plan).map(({ protocol }) => protocol),
    ['udp', 'icmp', 'icmpv6'],
  )
  const gone = planVips({ ...state, endpoints: new Map() }, lost)
  t.match(flowsToDelete(lost.plan, gone.plan), [{ replySource: '10.0.0.11', protocol: undefined }])
})
