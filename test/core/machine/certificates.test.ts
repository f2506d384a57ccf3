// Tests the life cycle of an ACME certificate: ordering, takeover by another manager, retries,
// renewal and removal.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId, type NodeId } from '../../../core/base/id.ts'
import { limits } from '../../../core/base/limits.ts'
import { encodeText } from '../../../core/base/text.ts'
import { dayMs, hourMs, minuteMs } from '../../../core/base/time.ts'
import { certificateWork } from '../../../core/control/domains/certificate-work.ts'
import { silenceMs } from '../../../core/control/domains/certificates.ts'
import { trafficProfileLabel } from '../../../core/object/traffic-profile.ts'
import { accountThumbprint, certificateFor, isOrdered } from '../../../core/store/certificates.ts'
import { beginMs, CertificateWorld, type Step } from './support/certificate-world.ts'
import { nodeAddress, pemOf, problemOf } from './support/model-authority.ts'
import { create, spec } from './support/one-service.ts'
import { SmallCluster } from './support/small-cluster.ts'

const shop = 'shop.example'
const three = ['n1', 'n2', 'n3']

/** Returns a cluster in which the name already has its certificate. */
function settled(ids?: readonly string[], name = shop): CertificateWorld {
  const world = new CertificateWorld(ids)
  world.serve(name)
  world.run(2_000)
  return world
}

/** Returns the rounded intervals between consecutive times. */
function gaps(timesMs: readonly number[], unitMs: number): readonly number[] {
  return timesMs.slice(1).map((atMs, at) => Math.round((atMs - (timesMs[at] ?? 0)) / unitMs))
}

t.test(
  'the log entry that creates the tasks also creates the certificate and assigns it to a manager',
  async (t) => {
    const cluster = new SmallCluster()
    create(cluster, spec('good', {}, { labels: { 'skep.host': shop } }))
    const [task] = cluster.view.all('task')
    t.match(cluster.view.get('certificate', shop), {
      version: task?.version,
      manager: { id: 'n1' },
      attempt: { turn: Number },
    })
    t.equal(cluster.view.cluster()?.stateLevel, 3)
  },
)

t.test(
  'a cluster without host names sets no timer and writes nothing, even after its last name is removed',
  async (t) => {
    const world = new CertificateWorld()
    const { machine } = world.managers.leader()
    world.serve('', { name: 'plain' })
    world.pass(hourMs)
    t.equal(machine.wakeAtMs, undefined)
    t.equal(world.view.cluster()?.stateLevel, undefined)
    t.same(certificateWork(world.view, asId<NodeId>('n1'), world.nowMs), {
      jobs: [],
      wakeAtMs: undefined,
    })
    const id = world.serve('panel.lan')
    world.run(1_000)
    t.not(machine.wakeAtMs, undefined)
    world.submit({ type: 'service.remove', id })
    t.equal(machine.wakeAtMs, undefined)
    t.same(world.view.all('certificate'), [])
  },
)

t.test(
  'a temporary certificate is served until the ordered certificate arrives with the key of its order',
  async (t) => {
    const world = new CertificateWorld()
    world.serve(shop)
    t.match(world.status(shop), {
      summary: 'not available yet: being ordered from letsencrypt.org',
      isPending: true,
    })
    const seen = new Set<string | undefined>()
    for (let count = 0; count < 40; count++) {
      seen.add(world.served(shop))
      world.run(50)
    }
    t.same([...seen], [undefined, 'shop.example of the root, standing in', 'shop.example number 0'])
    t.equal(certificateFor(world.view, shop)?.key, world.authority.orders[0]?.key)
    t.match(world.status(shop), {
      summary: 'until 2027-03-20',
      isPending: false,
      trouble: undefined,
      manager: 'n1',
    })
    t.notMatch(JSON.stringify(world.status(shop)), 'PRIVATE KEY')
    t.equal(world.certificate(shop).signed, undefined)
    t.equal(isOrdered(world.view, shop), true)
    t.same(
      [...world.authority.accounts],
      [`https://ca.example/account/${accountThumbprint(world.view)}`],
    )
  },
)

const steps: readonly Step[] = [
  'make-root',
  'sign',
  'make-account-key',
  'register',
  'order',
  'validate',
  'finalize',
  'complete',
]
for (const fatal of steps) {
  t.test(
    `if a manager dies after "${fatal}", another manager continues within seconds`,
    async (t) => {
      const world = new CertificateWorld(three)
      world.afterStep = (step, manager) => {
        if (step === fatal && manager === 'n1') world.kill('n1')
      }
      world.serve(shop)
      world.run(6_000)
      t.equal(world.isRunning('n1'), false)
      const [order, ...others] = world.authority.validated(shop)
      t.same(others, [])
      t.match(certificateFor(world.view, shop), {
        chain: order?.certificate?.chain,
        key: order?.key,
      })
      t.equal(world.authority.accounts.size, 1)
    },
  )
}

/** Returns a cluster in which n1 is the leader and n2 hangs after finalizing an order. */
function heldByFollower(): CertificateWorld {
  const world = new CertificateWorld(three)
  world.offline.add('n1')
  world.afterStep = (step, manager) => {
    if (step === 'finalize') world.stuck.add(manager)
  }
  world.serve(shop)
  world.run(63_000)
  world.offline.clear()
  return world
}

const losses: Readonly<Record<string, (world: CertificateWorld) => number>> = {
  'down, or locked': (world) => {
    world.kill('n2')
    return 3_000
  },
  demoted: (world) => {
    const { id, version, spec } = present(world.view.get('node', 'n2'), 'n2')
    world.submit({ type: 'node.update', id, version, spec: { ...spec, role: 'worker' } })
    return 500
  },
  'in Raft, and does nothing': () => silenceMs,
}
for (const [how, lose] of Object.entries(losses)) {
  t.test(
    `the order of a follower that is ${how} is taken over, and its late result is rejected`,
    async (t) => {
      const world = heldByFollower()
      const { attempt, manager } = world.certificate(shop)
      t.equal(manager?.id, 'n2')
      world.stuck.add('n1').add('n3')
      world.run(lose(world))
      const late = { name: shop, turn: attempt?.turn ?? 0 }
      t.throws(
        () => world.submit({ type: 'certificate.failed', ...late, fault: { type: 'order-lost' } }),
        { code: 'conflict' },
      )
      world.stuck.delete('n1')
      world.stuck.delete('n3')
      world.run(1_000)
      t.equal(world.served(shop), 'shop.example number 0')
      t.equal(world.authority.orders.length, 1)
    },
  )
}

t.test('a late result of the ordering step does not change the stored order', async (t) => {
  const world = new CertificateWorld()
  let turn = 0
  world.afterStep = (step) => {
    if (step === 'order') turn = world.certificate(shop).attempt?.turn ?? 0
    if (step === 'validate') world.stuck.add('n1')
  }
  world.serve(shop)
  world.run(2_000)
  const late = { name: shop, turn }
  const other = { url: 'https://ca.example/order/9', key: pemOf('PRIVATE KEY', 'other') }
  t.throws(() => world.submit({ type: 'certificate.ordered', ...late, ...other }), {
    code: 'conflict',
  })
  t.throws(
    () => world.submit({ type: 'certificate.failed', ...late, fault: problemOf('malformed', '') }),
    { code: 'conflict' },
  )
  t.equal(world.certificate(shop).order?.url, 'https://ca.example/order/0')
})

t.test('concurrent orders are limited, and every name eventually gets a certificate', async (t) => {
  const world = new CertificateWorld()
  const names = Array.from({ length: 35 }, (_, at) => `n${at}.example`)
  world.serve(names.join())
  let most = 0
  world.afterStep = () => {
    most = Math.max(
      most,
      world.view.all('certificate').filter(({ attempt }) => attempt !== undefined).length,
    )
  }
  world.run(3_000)
  t.equal(most, limits.ordersAtOnceMax)
  t.same(
    names.filter((name) => world.certificate(name).issued === undefined),
    [],
  )
})

t.test(
  'a name without DNS is polled every 30 s, then every 10 min, without log entries, and ordered when it resolves',
  async (t) => {
    const world = new CertificateWorld()
    world.authority.dns.set(shop, [])
    world.serve(shop)
    world.run(2_000)
    t.match(world.status(shop), {
      summary: /^not available yet: shop\.example has no address in DNS$/,
      trouble: `shop.example has no address in DNS: add a record that points to a node (${nodeAddress})`,
      failure: { kind: 'no-dns', tries: 1, detail: 'DNS problem: NXDOMAIN' },
      isPending: false,
      served: { isStandIn: true },
    })
    world.pass(20 * minuteMs)
    const { entryCount } = world
    world.pass(3 * hourMs)
    const looks = gaps(world.timesOf('watch-dns'), 1_000)
    t.same(
      [new Set(looks.slice(0, 115)), new Set(looks.slice(125))],
      [new Set([30]), new Set([600])],
    )
    t.equal(world.entryCount, entryCount)
    world.authority.dns.delete(shop)
    world.pass(10 * minuteMs + 2_000)
    t.match(world.status(shop), { summary: /^until/, failure: undefined })
    t.equal(world.authority.orders.length, 2)
  },
)

t.test(
  'a DNS record that changes on every lookup does not exhaust the five failures allowed per hour',
  async (t) => {
    const world = new CertificateWorld()
    let count = 0
    world.afterStep = () => world.authority.dns.set(shop, [`198.51.100.${++count % 250}`])
    world.serve(shop)
    world.pass(3 * hourMs)
    t.same(gaps(world.timesOf('order'), minuteMs).slice(0, 6), [0, 0, 0, 15, 15, 15])
  },
)

t.test(
  'a closed port is retried after 1, 10 and 100 minutes and then daily, across leader changes',
  async (t) => {
    const world = new CertificateWorld(three)
    world.authority.isPortOpen = false
    world.serve(shop)
    world.pass(5 * minuteMs)
    world.kill('n1')
    world.pass(3 * dayMs)
    t.same(gaps(world.timesOf('order'), minuteMs), [1, 10, 100, 1_440, 1_440])
  },
)

t.test('host retry orders immediately, at most three times per hour', async (t) => {
  const world = new CertificateWorld()
  world.authority.refusal = problemOf('rateLimited', '', { retryAfterMs: dayMs })
  world.serve(`${shop},panel.lan`)
  const retry = (name = shop): unknown => world.submit({ type: 'certificate.retry', name })
  t.same(retry(), {
    id: shop,
    warnings: ['A certificate for shop.example is already being ordered.'],
  })
  world.run(1_000)
  for (const count of [2, 3, 4]) {
    retry()
    world.run(1_000)
    t.equal(world.timesOf('order').length, count)
  }
  t.throws(retry, {
    code: 'resource-exhausted',
    message: /3 times within an hour.*try again after 13:01 UTC$/,
  })
  t.throws(() => retry('panel.lan'), { code: 'failed-precondition' })
  t.throws(() => retry('none.example'), { code: 'not-found' })
  world.authority.refusal = undefined
  world.pass(hourMs)
  for (const served of ['shop.example number 0', 'shop.example number 1']) {
    retry()
    world.run(1_000)
    t.equal(world.served(shop), served)
  }
})

t.test(
  'an unreachable CA is retried by a different manager each time, and a week offline loses nothing',
  async (t) => {
    const world = settled(three)
    world.authority.isUp = false
    world.pass(67 * dayMs)
    const orders = world.steps.filter(({ step }) => step === 'order').slice(1, 10)
    t.same(
      orders.map(({ manager }) => manager),
      [...three, ...three, ...three],
    )
    t.same(
      gaps(
        orders.map(({ atMs }) => atMs),
        minuteMs,
      ),
      [1, 2, 4, 8, 16, 32, 60, 60],
    )
    t.equal(
      world.status(shop).trouble,
      'no manager can reach acme-v02.api.letsencrypt.org (n1: timeout, n2: timeout, n3: timeout); the certificate is valid until 2027-03-20',
    )
    t.match(
      world.status(shop).summary,
      /^until 2027-03-20, not renewed: no manager can reach .* n3: timeout\)$/,
    )
    t.equal(world.served(shop), 'shop.example number 0')
    world.authority.isUp = true
    world.pass(hourMs)
    t.equal(world.served(shop), 'shop.example number 1')
  },
)

t.test(
  'an order is kept while the CA is unreachable, but replaced if the CA keeps reporting it as invalid',
  async (t) => {
    const world = new CertificateWorld()
    world.afterStep = (step) => {
      if (step === 'validate') world.authority.isUp = false
    }
    world.serve(shop)
    world.pass(hourMs)
    world.afterStep = () => {}
    const order = present(world.authority.orders[0], 'the order')
    t.equal(world.certificate(shop).order?.url, order.url)
    Object.assign(order, {
      status: 'invalid',
      error: problemOf('rateLimited', 'Error finalizing order'),
    })
    world.authority.isUp = true
    world.pass(4 * hourMs)
    t.equal(world.served(shop), 'shop.example number 1')
  },
)

t.test(
  'a certificate is renewed at two thirds of its lifetime with "replaces", and polling writes no entry',
  async (t) => {
    const world = settled()
    world.pass(hourMs)
    const { entryCount } = world
    world.pass(59 * dayMs)
    t.equal(world.entryCount, entryCount)
    t.same(new Set(gaps(world.timesOf('watch-renewal'), hourMs)), new Set([12]))
    world.pass(dayMs)
    t.same(gaps(world.timesOf('order'), hourMs), [60 * 24])
    t.match(world.authority.orders, [
      { replaces: undefined },
      { replaces: 'ca.0', status: /^valid$/ },
    ])
    t.not(world.authority.orders[0]?.key, world.authority.orders[1]?.key)
  },
)

t.test(
  'a certificate is renewed within the window that the CA suggests, which is stored in one entry',
  async (t) => {
    const world = settled()
    world.pass(hourMs)
    const { entryCount } = world
    const window = { startMs: beginMs + 10 * dayMs, endMs: beginMs + 12 * dayMs }
    world.authority.windows.set('ca.0', window)
    world.pass(9 * dayMs)
    t.equal(world.entryCount, entryCount + 1)
    world.pass(4 * dayMs)
    const [, atMs = 0] = world.timesOf('order')
    t.ok(window.startMs <= atMs && atMs <= window.endMs)
    t.throws(
      () => world.submit({ type: 'certificate.advised', name: shop, renewalId: 'ca.0', window }),
      { code: 'conflict' },
    )
  },
)

t.test(
  'a suggested renewal window can cause neither expiry nor continuous reordering',
  async (t) => {
    const late = settled()
    late.authority.windows.set('ca.0', {
      startMs: beginMs + 100 * dayMs,
      endMs: beginMs + 101 * dayMs,
    })
    late.pass(82 * dayMs)
    t.same(gaps(late.timesOf('order'), dayMs), [81])
    const early = new CertificateWorld()
    for (let serial = 0; serial < 100; serial++)
      early.authority.windows.set(`ca.${serial}`, { startMs: 0, endMs: 1 })
    early.serve(shop)
    early.pass(90 * minuteMs)
    t.ok(early.authority.orders.length <= 4, `${early.authority.orders.length} orders`)
  },
)

t.test('renewal information is requested once a day on a metered link', async (t) => {
  const world = settled()
  const { version, spec } = present(world.view.cluster(), 'the cluster')
  const labels = { [trafficProfileLabel]: 'metered' }
  const keys = { rotate: {}, freshUnlockKey: new Uint8Array(32), isUnlockKeyRotated: false }
  world.submit({ type: 'cluster.update', version, spec: { ...spec, labels }, ...keys })
  world.pass(3.5 * dayMs)
  t.same(gaps(world.timesOf('watch-renewal'), hourMs).slice(1), [24, 24, 24])
})

t.test(
  'a renewal whose order was never recorded is ordered again without "replaces"',
  async (t) => {
    const world = settled(three)
    world.afterStep = (step, manager) => {
      if (step === 'order' && manager === 'n1') world.kill('n1')
    }
    world.pass(60 * dayMs + minuteMs)
    t.match(world.authority.orders.slice(1), [
      { replaces: 'ca.0', status: /^pending$/ },
      { replaces: undefined, status: /^valid$/ },
    ])
    t.equal(world.served(shop), 'shop.example number 2')
  },
)

t.test('an account that the CA no longer knows is registered again', async (t) => {
  const world = settled()
  world.authority.accounts.clear()
  world.serve(`${shop},new.example`)
  world.run(2_000)
  t.equal(world.served('new.example'), 'new.example number 1')
})

t.test(
  'an IP address gets a short-lived certificate, renewed at half its lifetime and replaced by a temporary one on expiry',
  async (t) => {
    const world = settled(['n1'], nodeAddress)
    world.pass(81 * hourMs)
    t.same(gaps(world.timesOf('order'), hourMs), [80])
    t.match(world.authority.orders, [{ profile: 'shortlived' }, { profile: 'shortlived' }])
    world.authority.isUp = false
    world.pass(158 * hourMs)
    t.equal(world.served(nodeAddress), '203.0.113.7 number 1')
    world.pass(2 * hourMs)
    t.equal(world.served(nodeAddress), '203.0.113.7 of the root, standing in')
    t.match(
      world.status(nodeAddress).trouble,
      /\(n1: timeout\); the certificate expired on 2026-12-30, so a certificate from the internal CA is served$/,
    )
    world.authority.isUp = true
    world.pass(hourMs)
    t.equal(world.served(nodeAddress), '203.0.113.7 number 2')
  },
)

t.test(
  'a certificate is kept without renewal after its service is removed, and a new deployment reuses it',
  async (t) => {
    const world = settled()
    const remove = (): unknown =>
      world.submit({
        type: 'service.remove',
        id: present(world.view.named('service', 'web'), 'web').id,
      })
    remove()
    t.same([world.served(shop), isOrdered(world.view, shop)], [undefined, false])
    world.serve(shop)
    t.equal(world.served(shop), 'shop.example number 0')
    remove()
    world.pass(89 * dayMs)
    t.ok(world.view.get('certificate', shop))
    world.pass(dayMs + minuteMs)
    t.same(world.view.all('certificate'), [])
    t.equal(world.authority.orders.length, 1)
  },
)

t.test('a new deployment does not shorten the wait of a rate limit', async (t) => {
  const world = new CertificateWorld()
  world.authority.refusal = problemOf('rateLimited', '', { retryAfterMs: 5 * hourMs })
  const id = world.serve(shop)
  world.run(2_000)
  world.submit({ type: 'service.remove', id })
  world.serve(shop)
  world.pass(6 * hourMs)
  t.same(gaps(world.timesOf('order'), hourMs), [5])
})

t.test('a leader whose clock is a year ahead renews nothing and reports the clock', async (t) => {
  const world = settled(['n1', 'n2'], `${shop},${nodeAddress}`)
  for (const id of ['n1', 'n2']) world.kill(id)
  world.start('n1', { aheadMs: 365 * dayMs })
  world.start('n2')
  world.run(3_000)
  if (world.managers.leader().id !== 'n1') world.managers.handOver('n2')
  world.pass(dayMs)
  t.equal(world.managers.leader().id, 'n1')
  t.ok(
    world.steps.some(({ step, manager }) => step === 'order' && manager === 'n2'),
    'a manager with a correct clock also attempts the order',
  )
  t.match(
    world.status(shop).trouble,
    /^the clock of n1 is 12 months ahead of that of letsencrypt\.org: correct the system time; the certificate is valid/,
  )
  t.same(
    [shop, nodeAddress].map((name) => world.authority.validated(name).length),
    [1, 1],
  )
  t.match(world.served(nodeAddress), 'number')

  // The cluster time permanently remains a year ahead.
  world.kill('n1')
  world.start('n1', { aheadMs: 0 })
  world.pass(2 * dayMs)
  t.equal(world.status(shop).trouble, undefined)
  t.equal(world.authority.validated(shop).length, 1, 'the renewal was never due')
})

t.test(
  'nothing is ordered without quorum, and ordering resumes as soon as quorum returns',
  async (t) => {
    const world = settled(three)
    world.pass(60 * dayMs - 5_000)
    for (const id of ['n2', 'n3']) world.kill(id)
    world.run(20_000)
    t.equal(world.authority.orders.length, 1)
    t.ok(certificateFor(world.managers.manager('n1').machine.view, shop))
    world.start('n2')
    world.run(6_000)
    t.equal(world.served(shop), 'shop.example number 1')
  },
)

t.test('no order is started while the disk is full', async (t) => {
  const world = settled()
  world.pass(60 * dayMs - 5_000)
  world.managers.fill('n1', true)
  world.run(20_000)
  t.equal(world.authority.orders.length, 1)
  world.managers.fill('n1', false)
  world.run(3_000)
  t.equal(world.served(shop), 'shop.example number 1')
})

t.test('a follower with a full disk loses its attempt within seconds', async (t) => {
  const world = settled(three)
  world.managers.fill('n1', true)
  world.run(5_000)
  t.same([world.managers.leader().id === 'n1', world.certificate(shop).manager?.id], [false, 'n1'])
  world.submit({ type: 'certificate.retry', name: shop })
  world.run(7_000)
  t.equal(world.served(shop), 'shop.example number 1')
})

t.test('host rekey replaces the key of a certificate from either authority', async (t) => {
  const world = settled(three, `${shop},*.panel.lan,a.panel.lan,other.lan`)
  const names = [shop, '*.panel.lan', 'a.panel.lan', 'other.lan']
  const changedBy = (name) => {
    const keys = () => names.map((each) => certificateFor(world.view, each).key)
    const before = keys()
    const { warnings } = world.submit({ type: 'certificate.rekey', name })
    world.run(2_000)
    return [names.filter((_, at) => keys()[at] !== before[at]).join(), ...warnings].join('\n')
  }
  t.match(changedBy(shop), /^shop\.example\n.* until 2027-03-\d+, unless .* revoke it\.$/)
  t.match(
    changedBy('a.panel.lan'),
    /^\*\.panel\.lan,a\.panel\.lan\n.*--rotate --compromised[^\n]*$/,
  )
  changedBy(shop)
  changedBy(shop)
  t.throws(() => changedBy(shop), { code: 'resource-exhausted' })
  world.run(5_000)
  t.equal(world.timesOf('order').length, 4, 'a refused command orders nothing')
  const data = encodeText(JSON.stringify({ type: 'unusable', reason: 'is empty' }))
  world.submit({ type: 'secret.create', spec: { name: 'pem', labels: {}, data } })
  world.serve('own.example', { name: 'own', https: 'secret:pem' })
  world.serve('plain.example', { name: 'plain', https: 'off' })
  t.throws(() => changedBy('own.example'), /comes from the secret pem/)
  t.throws(() => changedBy('plain.example'), /has no private key/)
})

t.test('a renewal window does not cancel a rekey that has failed', async (t) => {
  const world = settled()
  const { key, renewalId, endMs } = world.certificate(shop).issued
  world.authority.isUp = false
  world.submit({ type: 'certificate.rekey', name: shop })
  world.run(2_000)
  const window = { startMs: endMs - 20 * dayMs, endMs: endMs - 19 * dayMs }
  world.submit({ type: 'certificate.advised', name: shop, renewalId, window })
  world.authority.isUp = true
  world.pass(hourMs)
  t.not(certificateFor(world.view, shop).key, key)
})
