// Tests how the managers schedule certificates that are validated with the dns-01 challenge.

import t from 'tap'
import { present } from '../../../../core/base/assert.ts'
import { asId, type NodeId } from '../../../../core/base/id.ts'
import { encodeText } from '../../../../core/base/text.ts'
import { dayMs, minuteMs } from '../../../../core/base/time.ts'
import {
  type CertificateJob,
  certificateWork,
} from '../../../../core/control/domains/certificate-work.ts'
import type { OrderFault } from '../../../../core/object/domains/certificate.ts'
import { versionLabel } from '../../../../core/object/secret.ts'
import { CertificateWorld } from '../../machine/support/certificate-world.ts'

const wildcard = '*.shop.example'
const https = 'dns:provider'
const valid = 'CF_DNS_API_TOKEN=token\nCLOUDFLARE_PROPAGATION_TIMEOUT=600'

function supply(world: CertificateWorld, text: string, version = 1): string {
  const spec = {
    name: `provider.${version}`,
    labels: { [versionLabel]: 'provider' },
    data: encodeText(text),
  }
  return world.submit({ type: 'secret.create', spec }).id
}

function open(ids = ['n1']): CertificateWorld {
  const world = new CertificateWorld(ids)
  for (const id of ids) world.describe(id, 4)
  supply(world, valid)
  return world
}

/** Runs the agents until the wildcard has an order, and then stops them. */
function order(world: CertificateWorld, ids = ['n1']): void {
  world.afterStep = (step) => {
    if (step === 'order') for (const id of ids) world.stuck.add(id)
  }
  world.serve(wildcard, { https })
  world.run(2_000)
}

function jobOf(world: CertificateWorld): Extract<CertificateJob, { type: 'complete' }> | undefined {
  const id = world.certificate(wildcard).manager?.id ?? asId<NodeId>('')
  return certificateWork(world.view, id, world.nowMs).jobs.find((job) => job.type === 'complete')
}

function fail(world: CertificateWorld, fault: OrderFault): void {
  const { turn } = present(jobOf(world), 'a job')
  world.submit({ type: 'certificate.failed', name: wildcard, turn, fault })
}

t.test(
  'a wildcard is ordered and renewed, and the names under it share its certificate',
  async (t) => {
    const world = open()
    world.serve(`${wildcard},a.shop.example,panel.lan,192.168.0.7`, { https })
    world.serve('b.shop.example', { name: 'other' })
    world.serve('c.shop.example', { name: 'local', https: 'local' })
    world.pass(70 * dayMs)
    t.same(
      world.authority.orders.map(({ name }) => name),
      [wildcard, wildcard],
    )
    t.same(
      ['a.shop.example', 'b.shop.example', 'c.shop.example', 'panel.lan'].map((name) =>
        world.served(name),
      ),
      [
        `${wildcard} number 1`,
        `${wildcard} number 1`,
        'c.shop.example of the root',
        'panel.lan of the root',
      ],
    )
  },
)

t.test('the label needs a valid secret and upgraded managers, and keeps its secret', async (t) => {
  const world = new CertificateWorld()
  const serve = (): unknown => world.serve(wildcard, { https })
  t.throws(serve, /label skep.host.https: secret not found: provider; create it from KEY=VALUE/)
  supply(world, 'RFC2136_TSIG_KEY=key')
  t.throws(serve, /label skep.host.https: secret provider has no RFC2136_NAMESERVER/)
  const id = supply(world, valid, 2)
  t.throws(serve, /state version 4\): upgrade the agent of n1/)
  world.describe('n1', 4)
  serve()
  t.throws(() => world.submit({ type: 'secret.remove', id: asId(id) }), { code: 'in-use' })
})

t.test('a manager keeps an order for as long as the record may need to propagate', async (t) => {
  const ids = ['n1', 'n2', 'n3']
  const world = open(ids)
  order(world, ids)
  const { attempt, manager } = world.certificate(wildcard)
  world.pass(11 * minuteMs)
  t.same(world.certificate(wildcard).attempt, attempt)
  world.pass(4 * minuteMs)
  t.not(world.certificate(wildcard).manager?.id, manager?.id)
})

t.test("a provider's failure keeps the order, and a new secret is tried immediately", async (t) => {
  const world = open()
  order(world)
  const url = jobOf(world)?.order.url
  fail(world, { type: 'dns', sentence: 'the token is invalid: replace it' })
  t.match(world.status(wildcard), { trouble: 'the token is invalid: replace it', isPending: false })
  t.equal(jobOf(world), undefined)
  supply(world, 'CF_DNS_API_TOKEN=second', 2)
  t.match(jobOf(world), {
    order: { url },
    dns: { settings: { provider: { login: { dnsToken: 'second' } } } },
  })
  const id = jobOf(world)?.id
  supply(world, 'CF_API_KEY=third', 3)
  t.match(jobOf(world), { dns: { type: 'unusable', reason: 'has no CF_DNS_API_TOKEN' } })
  t.not(jobOf(world)?.id, id, 'the running job is replaced')
})

t.test('a failed validation discards the order and waits for no address record', async (t) => {
  const world = open()
  order(world)
  fail(world, { type: 'dns', sentence: 'the CA found no record', detail: 'NXDOMAIN' })
  t.match(world.certificate(wildcard), {
    order: undefined,
    trouble: { kind: 'dns-record', detail: 'NXDOMAIN', addresses: undefined },
  })
})

t.test("the cluster's default DNS provider applies to names without a label", async (t) => {
  const world = open()
  const select = (dnsSecret: string): unknown =>
    world.submit({ type: 'acme.update', change: { dnsSecret } })
  const secretsOf = (): unknown =>
    world.view.all('certificate').flatMap(({ name, dns }) => (dns ? [name] : []))
  world.serve(`${wildcard},panel.lan,203.0.113.7`)
  t.throws(() => select('missing'), /--acme-dns: secret not found: missing/)
  select('provider')
  world.run(2_000)
  t.same(secretsOf(), [wildcard])
  t.match(world.status(wildcard), { source: 'authority', summary: /^until/ })
  const remove = (): unknown =>
    world.submit({ type: 'secret.remove', id: asId(world.view.all('secret')[0]?.id ?? '') })
  t.throws(remove, /is in use as the cluster's DNS provider/)
  select('')
  t.same(secretsOf(), [])
  t.doesNotThrow(remove)
})

t.test('host retry for a name under a wildcard orders the shared certificate', async (t) => {
  const world = open()
  world.serve(`${wildcard},a.shop.example`, { https })
  world.run(2_000)
  world.submit({ type: 'certificate.retry', name: 'a.shop.example' })
  world.run(2_000)
  t.equal(world.served('a.shop.example'), `${wildcard} number 1`)
})
