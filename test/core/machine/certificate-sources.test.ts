// Tests the sources of certificates (the internal CA, secrets and wildcards) and the ACME settings.

import t from 'tap'
import { present } from '../../../core/base/assert.ts'
import { asId } from '../../../core/base/id.ts'
import { encodeText } from '../../../core/base/text.ts'
import { dayMs } from '../../../core/base/time.ts'
import type { Command } from '../../../core/command/command.ts'
import { certificateWork } from '../../../core/control/domains/certificate-work.ts'
import type { AcmeSettings } from '../../../core/object/cluster.ts'
import { defaultClusterSpec } from '../../../core/object/defaults.ts'
import type { SecretFinding, Validity } from '../../../core/object/domains/certificate.ts'
import { versionLabel } from '../../../core/object/secret.ts'
import { formatSwarm } from '../../../core/spec/cluster-json.ts'
import { accountThumbprint, certificateFor, isOrdered } from '../../../core/store/certificates.ts'
import { Store } from '../../../core/store/store.ts'
import { beginMs, CertificateWorld } from './support/certificate-world.ts'
import { pemOf } from './support/model-authority.ts'

const shop = 'shop.example'
const otherCa = 'https://ca.example:14000/dir'
const acme = (settings: AcmeSettings): Command => ({ type: 'acme.set', settings })

function found(what: string, names: readonly string[], days = 30): SecretFinding {
  const pair = { chain: pemOf('CERTIFICATE', what), key: pemOf('PRIVATE KEY', what) }
  return { type: 'found', names, ...pair, startMs: 0, endMs: beginMs + days * dayMs }
}

/** Creates the secret `tls`, or the given version of that secret. */
function supply(world: CertificateWorld, finding: SecretFinding, version?: number): void {
  const named =
    version === undefined
      ? { name: 'tls', labels: {} }
      : { name: `tls.${version}`, labels: { [versionLabel]: 'tls' } }
  world.submit({
    type: 'secret.create',
    spec: { ...named, data: encodeText(JSON.stringify(finding)) },
  })
}

for (const { why, name, https = '', isOff = false } of [
  { why: 'a private name', name: 'panel.lan' },
  { why: 'a private address', name: '192.168.0.7' },
  { why: 'local', name: shop, https: 'local' },
  { why: '--acme off', name: shop, isOff: true },
]) {
  t.test(`the internal CA signs for ${why} without contacting an ACME server`, async (t) => {
    const world = new CertificateWorld()
    if (isOff) world.submit(acme({}))
    world.serve(name, { https })
    world.run(1_000)
    t.equal(world.served(name), `${name} of the root`)
    t.match(world.status(name), {
      summary: 'from the internal CA, until 2027-12-20',
      trouble: undefined,
      isPending: false,
    })
    t.same([isOrdered(world.view, name), accountThumbprint(world.view)], [false, undefined])
  })
}

t.test(
  'the same internal CA renews its certificates after half of their one-year lifetime',
  async (t) => {
    const world = new CertificateWorld()
    world.serve('panel.lan')
    world.pass(370 * dayMs)
    t.same(
      world.timesOf('sign').map((atMs) => Math.round((atMs - beginMs) / dayMs)),
      [0, 182, 364],
    )
    const { hostRoot } = present(world.view.cluster(), 'the cluster')
    world.submit({
      type: 'root.made',
      root: { certificate: pemOf('CERTIFICATE', 'x'), key: pemOf('PRIVATE KEY', 'x') },
    })
    t.same(world.view.cluster()?.hostRoot, hostRoot)
  },
)

t.test(
  'an internal certificate dated in the future is replaced, but an unset clock replaces nothing',
  async (t) => {
    const world = new CertificateWorld(['n1'], { n1: 3_650 * dayMs })
    const restart = (aheadMs: number): string => {
      world.kill('n1')
      world.start('n1', { aheadMs })
      world.run(3_000)
      return world.status('panel.lan').summary
    }
    world.serve('panel.lan')
    world.run(1_000)
    t.equal(restart(0), 'from the internal CA, until 2027-12-20')
    t.equal(restart(-beginMs), 'from the internal CA, until 2027-12-20')
  },
)

for (const aheadDays of [200, 3_650]) {
  t.test(`a leader that is ${aheadDays} days ahead keeps certificates valid today`, async (t) => {
    const world = new CertificateWorld()
    const restart = (aheadMs: number): Validity => {
      world.kill('n1')
      world.start('n1', { aheadMs })
      world.run(3_000)
      return present(world.view.get('certificate', 'panel.lan')?.signed, 'a certificate')
    }
    world.serve('panel.lan')
    world.run(1_000)
    const ahead = restart(aheadDays * dayMs)
    t.ok(ahead.startMs < world.nowMs, 'the certificate is valid on the true date')
    t.ok(ahead.endMs > world.nowMs + (aheadDays + 300) * dayMs, "and on the leader's date")
    t.equal(world.timesOf('sign').length, 2, 'it is renewed only once')
    t.ok(restart(0).endMs < world.nowMs + 366 * dayMs, 'the corrected leader replaces it')
  })
}

t.test('a name with https=off has no certificate, even under a wildcard', async (t) => {
  const world = new CertificateWorld()
  world.serve('*.shop.lan', { name: 'all' })
  world.serve('a.shop.lan', { https: 'off' })
  world.run(1_000)
  t.same([world.served('a.shop.lan'), world.status('a.shop.lan').summary], [undefined, 'off'])
  t.same(
    world.view.all('certificate').map(({ name }) => name),
    ['*.shop.lan'],
  )
})

t.test(
  'a public wildcard gets an internal certificate with an explanation, and a name under it gets its own',
  async (t) => {
    const world = new CertificateWorld()
    world.serve('*.shop.example,a.shop.example')
    world.run(2_000)
    t.equal(world.served('*.shop.example'), '*.shop.example of the root')
    t.match(
      world.status('*.shop.example').trouble,
      /wildcards cannot be validated over port 80: validate it through DNS with skep\.host\.https=dns:SECRET, supply a certificate with skep\.host\.https=secret:NAME/,
    )
    t.same(
      world.authority.orders.map(({ name }) => name),
      ['a.shop.example'],
    )
  },
)

t.test(
  'a name covered by a wildcard certificate gets its own only when the wildcard is removed',
  async (t) => {
    const world = new CertificateWorld()
    supply(world, found('bought', ['*.shop.example']))
    const id = world.serve('*.shop.example', { name: 'all', https: 'secret:tls' })
    world.serve('a.shop.example,*.shop.lan,a.shop.lan,b.a.shop.lan')
    world.run(2_000)
    t.same(
      ['a.shop.example', 'a.shop.lan', 'b.a.shop.lan'].map((name) => world.served(name)),
      ['bought', '*.shop.lan of the root', 'b.a.shop.lan of the root'],
    )
    t.match(world.status('a.shop.example'), {
      summary: 'from secret tls, until 2027-01-19',
      wildcard: '*.shop.example',
    })
    t.same(
      [world.authority.orders, world.view.get('certificate', 'a.shop.example')],
      [[], undefined],
    )
    world.submit({ type: 'service.remove', id })
    world.run(2_000)
    t.equal(world.served('a.shop.example'), 'a.shop.example number 0')
  },
)

t.test("a wildcard's key stays on its own nodes, even before the controller has run", async (t) => {
  const world = new CertificateWorld()
  world.serve('*.shop.lan', { name: 'all', nodes: 'node.labels.site==berlin' })
  world.serve('a.shop.lan')
  world.run(1_000)
  t.equal(world.served('a.shop.lan'), 'a.shop.lan of the root')
  const before = new Store()
  before.restore(
    1,
    world.managers
      .leader()
      .machine.copy()
      .objects.filter(({ id }) => id !== 'a.shop.lan'),
  )
  t.equal(certificateFor(before.committed, 'a.shop.lan'), undefined)
})

const unusable: readonly (readonly [SecretFinding, string])[] = [
  [{ type: 'unusable', reason: 'holds no private key' }, 'holds no private key'],
  [
    found('x', ['www.shop.example', '*.shop.example']),
    'has a certificate for www.shop.example, *.shop.example, not for shop.example',
  ],
  [found('x', [shop], -1), 'has a certificate that expired on 2026-12-19'],
  [found('x'.repeat(70_000), [shop]), 'has a chain or key of more than 65536 characters'],
]
for (const [finding, reason] of unusable) {
  t.test(
    `a secret that ${reason} is reported, and a temporary certificate is served`,
    async (t) => {
      const world = new CertificateWorld()
      supply(world, finding)
      world.serve(shop, { https: 'secret:tls' })
      world.run(1_000)
      const { summary, trouble, isPending } = world.status(shop)
      t.same(
        [summary, trouble, isPending],
        [
          `not available yet: secret tls ${reason}`,
          `secret tls ${reason}: create it from a valid certificate chain and its key, in PEM format`,
          false,
        ],
      )
      t.equal(world.served(shop), 'shop.example of the root, standing in')
    },
  )
}

t.test('the newest usable version of a secret is served', async (t) => {
  const world = new CertificateWorld()
  supply(world, found('first', ['Shop.Example']))
  world.serve(shop, { https: 'secret:tls' })
  world.run(1_000)
  t.equal(world.served(shop), 'first')
  supply(world, { type: 'unusable', reason: 'holds no certificate' }, 2)
  world.run(1_000)
  t.same(
    [world.served(shop), world.status(shop).summary],
    ['first', 'until 2027-01-19, not renewed: secret tls holds no certificate'],
  )
  supply(world, found('third', ['*.example'], 40), 3)
  world.run(1_000)
  t.same([world.served(shop), world.status(shop).trouble], ['third', undefined])
  world.pass(41 * dayMs)
  t.match(
    world.status(shop).trouble,
    'secret tls has a certificate that expired on 2027-01-29: create it',
  )
  world.serve(shop, { https: 'local' })
  t.notMatch(JSON.stringify(world.certificate(shop)), 'third', 'the key is removed with the label')
})

t.test(
  'changing the CA creates a new account and new certificates while the old certificates are served',
  async (t) => {
    const world = new CertificateWorld()
    world.serve(shop)
    world.run(2_000)
    const before = accountThumbprint(world.view)
    const binding = { keyId: 'kid-1', key: 'aG9uZXk' }
    world.submit(acme({ directoryUrl: otherCa, binding }))
    t.equal(world.served(shop), 'shop.example number 0')
    world.run(50)
    t.match(certificateWork(world.view, asId('n1'), world.nowMs).jobs, [
      { type: 'register', directoryUrl: otherCa, binding },
    ])
    world.run(2_000)
    t.equal(world.served(shop), 'shop.example number 1')
    t.equal(world.authority.orders[1]?.replaces, undefined)
    t.not(accountThumbprint(world.view), before)
    t.throws(
      () => world.submit({ type: 'account.registered', thumbprint: before ?? '', url: otherCa }),
      { code: 'conflict' },
    )
    const { entryCount } = world
    world.submit(acme({ directoryUrl: otherCa, binding }))
    t.equal(world.entryCount, entryCount)
  },
)

t.test('changing the CA discards the errors and orders of the previous CA', async (t) => {
  const world = new CertificateWorld()
  world.afterStep = (step) => {
    if (step === 'order') world.authority.isUp = false
  }
  world.serve(shop)
  world.run(2_000)
  t.match(world.certificate(shop), { order: { url: String }, trouble: { kind: 'authority-away' } })
  world.submit(acme({ directoryUrl: otherCa }))
  t.match(world.certificate(shop), {
    order: undefined,
    trouble: undefined,
    attempt: { turn: Number },
  })
})

t.test('a client without ACME support neither removes nor sees the ACME settings', async (t) => {
  const world = new CertificateWorld()
  world.submit(acme({ directoryUrl: otherCa, binding: { keyId: 'kid', key: 'aG9uZXk' } }))
  world.serve(shop)
  world.run(2_000)
  const {
    version,
    acme: settings,
    acmeAccount,
    hostRoot,
  } = present(world.view.cluster(), 'the cluster')
  const keys = { rotate: {}, freshUnlockKey: new Uint8Array(32), isUnlockKeyRotated: false }
  world.submit({ type: 'cluster.update', version, spec: defaultClusterSpec, ...keys })
  const cluster = present(world.view.cluster(), 'the cluster')
  t.same(
    [cluster.acme, cluster.acmeAccount, cluster.hostRoot],
    [settings, present(acmeAccount, 'account'), present(hostRoot, 'root')],
  )
  t.notMatch(
    JSON.stringify(formatSwarm(cluster, { worker: '', manager: '' })),
    /aG9uZXk|PRIVATE KEY/,
  )
})

t.test('invalid ACME settings are rejected, and no error message contains a key', async (t) => {
  const world = new CertificateWorld()
  const form = 'is not a URL of the form https://HOST[:PORT]/PATH'
  const binding =
    '--acme-eab must be KID:KEY as issued by the certificate authority, with the key in base64url and at most 2048 characters in total'
  for (const [settings, message] of [
    [{ directoryUrl: 'http://ca.example/dir' }, `--acme: "http://ca.example/dir" ${form}`],
    [{ directoryUrl: 'https://ca.example:70000/' }, `--acme: "https://ca.example:70000/" ${form}`],
    [{ directoryUrl: 'https://ca.example/a\r\nb' }, `--acme: "https://ca.example/a  b" ${form}`],
    [
      { directoryUrl: 'https://ann:honey@ca.example/' },
      '--acme contains a user name, which ACME does not use: remove it',
    ],
    [
      { directoryUrl: otherCa.padEnd(3_000, 'x') },
      '--acme has 3000 characters, but the limit is 2048',
    ],
    [
      { binding: { keyId: 'kid', key: 'honey' } },
      '--acme-eab requires an ACME server: also specify --acme URL',
    ],
    [{ directoryUrl: otherCa, binding: { keyId: 'kid', key: 'ho ney' } }, binding],
    [{ directoryUrl: otherCa, binding: { keyId: '', key: 'honey' } }, binding],
  ] as const) {
    t.throws(() => world.submit(acme(settings)), { code: 'invalid-argument', message })
  }
  t.equal(world.view.cluster()?.stateLevel, undefined)
})

t.test(
  'no ACME setting or host name is stored until all managers support certificates',
  async (t) => {
    const world = new CertificateWorld(['n1', 'n2'])
    world.describe('n2', 2)
    const refusal = {
      code: 'failed-precondition',
      message: /\(state version 3\): upgrade the agent of n2 /,
    }
    t.throws(() => world.submit(acme({})), refusal)
    t.throws(() => world.serve(shop), refusal)
    t.equal(world.view.cluster()?.stateLevel, undefined)
    world.describe('n2', 3)
    world.submit(acme({}))
    t.equal(world.view.cluster()?.stateLevel, 3)
  },
)
