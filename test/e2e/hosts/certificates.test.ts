// Tests certificates end to end on three managers and a worker without Docker. Pebble, and later a
// small mock ACME server, run on the lab's switch, and curl verifies the results. Host n5 is
// outside the cluster and runs an unrelated web server.

import { X509Certificate } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { makeRoot } from '../../../net/secure/x509.ts'
import { readChain } from '../../../net/secure/x509-chain.ts'
import { type Agent, startAgent } from '../../support/agent.ts'
import { tail } from '../../support/daemon.ts'
import { importImage, webImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { startPebble } from '../../support/web/pebble.ts'
import { makeSite } from '../../support/web/site-certificate.ts'
import { type Step, startSmallAuthorityIn } from '../../support/web/small-authority.ts'
import { Cluster } from '../support/cluster.ts'

const timeoutMs = 120_000
const dayMs = 86_400_000

interface CertificateJson {
  readonly Status: string
  readonly Trouble: string
  readonly Pending: boolean
  readonly Chain?: string
  readonly Failure?: { readonly Detail: string; readonly Tries: number }
}

const lab = await openLab({ hosts: 5 })
t.teardown(() => lab.close())
const [worker, stranger] = [lab.host(3), lab.host(4)]
const fileOf = (name: string, text: string): string => {
  writeFileSync(join(lab.directory, name), text)
  return join(lab.directory, name)
}

const pebble = await startPebble(lab)
const small = startSmallAuthorityIn(lab, () => worker.address)
t.teardown(() => small.close())
const smallRoot = fileOf('small.pem', small.root.certificate)
stranger.start('httpd', ['busybox', 'httpd', '-f', '-p', '80', '-h', stranger.directory])

// Covers both ways to trust a private CA: through the system's trust store and through Node's own
// environment variable.
const env = { ...pebble.env, SSL_CERT_FILE: smallRoot }
const agents = await Promise.all(
  lab.hosts.slice(0, 4).map((host) => startAgent(host, { env, startTimeoutMs: 2 * timeoutMs })),
)
const cluster = new Cluster({ lab, agents, engines: [] })
await Promise.all(agents.map((agent) => importImage(agent, webImage('1.0'))))
await cluster.must(0, 'swarm', 'init')
await cluster.must(0, 'swarm', 'update', '--acme', pebble.directoryUrl)
for (const place of [1, 2, 3]) {
  const token = await cluster.must(0, 'token', place < 3 ? 'manager' : 'worker', '-q')
  await cluster.must(place, 'join', token)
}
await cluster.awaitNodes((lines) => lines.filter(({ status }) => status === 'Ready').length === 4)

const describe = (): string => agents.map((agent) => tail(agent.log())).join('\n---\n')

function create(service: string, hosts: string, ...more: readonly string[]): Promise<string> {
  const label = ['--label', `skep.host=${hosts}`]
  const image = 'nigelpoulton/ddd-web:1.0'
  return cluster.must(0, 'service', 'create', '--name', service, ...label, ...more, image)
}

/**
 * Waits until the name's certificate has no pending work and satisfies `isSo`, and returns its
 * status.
 */
function settled(
  name: string,
  isSo: (certificate: CertificateJson) => boolean = () => true,
): Promise<CertificateJson> {
  return waitFor(
    { what: `certificate of ${name}`, timeoutMs, everyMs: 100, describe },
    async () => {
      const host = await cluster.agent(0).json({ path: `/skep/hosts/${name}` })
      const { Certificate } = host as { Certificate: CertificateJson }
      if (Certificate.Pending || !isSo(Certificate)) throw new Error(JSON.stringify(Certificate))
      return Certificate
    },
  )
}

const isGood = ({ Status, Trouble }: CertificateJson): boolean =>
  Status.startsWith('until ') && Trouble === ''

/**
 * Fetches the page from the node with a client that trusts only the given root. Returns the page
 * and the certificate chain that the node presented.
 */
function visit(name: string, { node, root }: { node: Agent; root: string }): Promise<string> {
  const curl = ['curl', '-fsS', '--noproxy', '*', '--max-time', '20', '--cacert', root]
  const way = ['--connect-to', `::${node.host.address}:`, '--write-out', '%{certs}']
  const what = `https://${name} on ${node.host.name}`
  return waitFor({ what, timeoutMs, everyMs: 200, describe }, async () => {
    const { code, stdout, stderr } = await stranger.run([...curl, ...way, `https://${name}/`])
    if (code !== 0) throw new Error(stderr)
    return stdout
  })
}

async function visitAll(name: string, root: string): Promise<readonly boolean[]> {
  const pages = await Promise.all(agents.map((node) => visit(name, { node, root })))
  return pages.map((page) => page.includes('ddd-web version 1.0'))
}

const everywhere = [true, true, true, true]

t.test('one label is enough for curl to trust the page on every node', async (t) => {
  await pebble.setAddresses('shop.example', [worker.address])
  const printed = await create('shop', 'shop.example')
  t.match(printed, /https:\/\/shop\.example: certificate until \d{4}-/)
  t.same(await visitAll('shop.example', pebble.rootPath), everywhere)
  t.equal(pebble.countOrders(), 1, 'the first validation succeeds')
  t.notMatch(agents.map((agent) => agent.log()).join(), /acme\.(failed|nodes-silent)|PRIVATE KEY/)
})

t.test('a recreated service reuses its certificate', async (t) => {
  const { Chain } = await settled('shop.example')
  await cluster.must(0, 'service', 'rm', 'shop')
  await create('shop', 'shop.example', '--detach')
  t.equal((await settled('shop.example')).Chain, Chain)
  t.equal(pebble.countOrders(), 1)
})

t.test('every node serves a new key after rekey', async (t) => {
  const keyOf = (chain = ''): string =>
    new X509Certificate(chain).publicKey.export({ type: 'spki', format: 'pem' }).toString()
  const before = keyOf((await settled('shop.example')).Chain)
  await cluster.must(0, 'host', 'rekey', 'shop.example')
  const { Chain } = await settled('shop.example', (each) => keyOf(each.Chain) !== before)
  t.equal(pebble.countOrders(), 2)
  for (const node of agents)
    await waitFor({ what: `the new key on ${node.host.name}`, timeoutMs }, async () => {
      const page = await visit('shop.example', { node, root: pebble.rootPath })
      return keyOf(page.slice(page.indexOf('-----BEGIN'))) === keyOf(Chain)
    })
})

const misled = ['new.example', 'wrong.example', 'old.example']

t.test('a name with incorrect DNS records gets an explanation of the problem', async (t) => {
  await pebble.setAddresses('wrong.example', [stranger.address])
  await pebble.setAddresses('old.example', [worker.address, stranger.address6])
  await create('misled', misled.join(), '--detach')
  const [absent, wrong, old] = await Promise.all(misled.map((name) => settled(name)))
  t.equal(
    absent?.Trouble,
    'new.example has no address in DNS: add a record that points to a node (10.99.0.11, 10.99.0.12, 10.99.0.13)',
  )
  t.equal(
    wrong?.Trouble,
    'wrong.example resolves to 10.99.0.15, which is not a node of this cluster and responded with status 404: correct the address, or forward ports 80 and 443 from there',
  )
  t.equal(
    old?.Trouble,
    'old.example also resolves to fd99::15, which is not a node of this cluster, and certificate authorities try IPv6 first: correct or remove the AAAA record',
  )
  t.match(wrong?.Failure?.Detail, 'returned 404', "the detail is the ACME server's own message")
  const root = fileOf('cluster.pem', await cluster.must(0, 'host', 'ca'))
  t.same(
    await visitAll('new.example', root),
    everywhere,
    'a temporary certificate from the internal CA is served',
  )
  // The cluster takes half a minute to notice the corrected records. The next tests run in the
  // meantime.
  for (const name of misled) await pebble.setAddresses(name, [worker.address])
})

t.test(
  'a closed port 80 is reported, and a retry gets the certificate once the port is open',
  async (t) => {
    const rule = [
      'INPUT',
      '-p',
      'tcp',
      '--dport',
      '80',
      '-j',
      'REJECT',
      '--reject-with',
      'tcp-reset',
    ]
    const fromSwitch = [...rule, '-s', '10.99.0.1']
    const closed = lab.host(2)
    t.equal((await closed.run(['iptables', '-I', ...fromSwitch])).code, 0)
    await pebble.setAddresses('closed.example', [closed.address])
    await create('closed', 'closed.example', '--detach')
    t.equal(
      (await settled('closed.example')).Trouble,
      '10.99.0.1 cannot reach port 80 of 10.99.0.13 (connection refused): open it, or forward it to a node',
    )
    await closed.run(['iptables', '-D', ...fromSwitch])
    await cluster.must(0, 'host', 'retry', 'closed.example')
    t.ok(await settled('closed.example', isGood))
  },
)

t.test(
  'private names and addresses use the internal CA without contacting the ACME server',
  async (t) => {
    await create('panel', `panel.lan,${worker.address}`, '--detach')
    t.match((await settled('panel.lan')).Status, /^from the internal CA, until/)
    const root = fileOf('cluster.pem', await cluster.must(1, 'host', 'ca'))
    t.same(await visitAll('panel.lan', root), everywhere)
    t.match(await visit(worker.address, { node: cluster.agent(3), root }), 'ddd-web')
    t.notMatch(pebble.log(), 'panel.lan')
  },
)

t.test('a public IP address gets a certificate from the ACME server', async (t) => {
  await worker.run(['ip', 'addr', 'add', '203.0.113.7/32', 'dev', 'eth0'])
  await lab.runOnSwitch(['ip', 'route', 'add', '203.0.113.7', 'via', worker.address])
  await create('box', '203.0.113.7', '--detach')
  await settled('203.0.113.7', isGood)
  const curl = ['curl', '-fsS', '--noproxy', '*', '--cacert', pebble.rootPath]
  const page = await waitFor({ what: 'page', timeoutMs, describe }, async () => {
    const { code, stdout, stderr } = await stranger.run([...curl, 'https://203.0.113.7/'])
    if (code !== 0) throw new Error(stderr)
    return stdout
  })
  t.match(page, 'ddd-web')
})

t.test(
  'a wildcard certificate is served from a secret, and a missing key is reported',
  async (t) => {
    const root = makeRoot('Of the company')
    const { chain, key } = makeSite({ root, names: ['*.corp.example'], nowMs: Date.now() })
    await cluster.agent(0).cliWith(key + chain, 'secret', 'create', 'corp', '-')
    await cluster.agent(0).cliWith(chain, 'secret', 'create', 'half', '-')
    await create('corp', '*.corp.example', '--detach', '--label', 'skep.host.https=secret:corp')
    t.same(await visitAll('a.corp.example', fileOf('corp.pem', root.certificate)), everywhere)
    await cluster.must(
      0,
      'service',
      'update',
      '-d',
      '--label-add',
      'skep.host.https=secret:half',
      'corp',
    )
    t.match((await settled('*.corp.example')).Trouble, /^secret half has no private key/)
  },
)

t.test('certificates are issued automatically after the DNS records are corrected', async (t) => {
  for (const name of misled) t.ok(await settled(name, isGood), name)
  t.same(await visitAll('new.example', pebble.rootPath), everywhere)
})

t.test('changing the ACME server orders new certificates immediately', async (t) => {
  await cluster.must(0, 'service', 'rm', 'misled', 'closed', 'panel', 'box', 'corp')
  await cluster.must(0, 'swarm', 'update', '--acme', small.directoryUrl)
  await settled('shop.example', ({ Chain }) => Chain === small.orders[0]?.chain)
  t.same(await visitAll('shop.example', smallRoot), everywhere)
})

t.test(
  'the suggested renewal window is followed, and all nodes serve the new certificate',
  async (t) => {
    const ordersOf = () => small.orders.filter(({ name }) => name === 'young.example')
    const firstId = () => readChain(ordersOf()[0]?.chain ?? '').renewalId ?? ''
    small.intercept = ({ step }, answer) => {
      const window = { startMs: Date.now() - dayMs, endMs: Date.now() - 1_000 }
      if (step === 'certificate') small.windows.set(firstId(), window)
      return answer()
    }
    await create('young', 'young.example', '--detach')
    const { Chain = '' } = await settled(
      'young.example',
      ({ Chain = '' }) => Chain === ordersOf()[1]?.chain,
    )
    for (const node of agents) {
      await waitFor({ what: 'new certificate', timeoutMs, everyMs: 200, describe }, async () =>
        (await visit('young.example', { node, root: smallRoot })).includes(Chain.trim()),
      )
    }
    t.same(
      ordersOf().map(({ replaces }) => replaces),
      [undefined, firstId()],
    )
  },
)

t.test(
  'only one order is placed, although the ordering manager is killed after each step',
  async (t) => {
    const steps: Step[] = ['order', 'challenge', 'finalize', 'certificate']
    const [ordersBefore, finalizedBefore] = [small.count('new-order'), small.count('finalize')]
    const killed: string[] = []
    // No manager is killed until the create command has returned.
    let repaired: Promise<unknown> = create('hardy', 'hardy.example', '--detach')
    small.intercept = async ({ step, from }, answer) => {
      const reply = answer()
      const agent = agents.find(({ host }) => host.address === from)
      if (step !== steps[killed.length] || agent === undefined) return reply
      killed.push(step)
      // The previously killed manager is restarted first, to keep quorum. It is restarted only now,
      // so that another manager had to take over the order.
      repaired = repaired.then(async () => {
        await Promise.all(agents.filter(({ pid }) => pid === undefined).map((each) => each.start()))
        await cluster.awaitNodes(
          (lines) => lines.every(({ manager }) => manager !== 'Unreachable'),
          {
            index: agents.indexOf(agent),
          },
        )
        await agent.kill()
      })
      await repaired
      return reply
    }
    const living = (): Agent => agents.find(({ pid }) => pid !== undefined) ?? cluster.agent(0)
    await waitFor(
      { what: 'four killed managers', timeoutMs: 4 * timeoutMs, describe },
      () => killed.length === 4,
    )
    await repaired
    t.match(await visit('hardy.example', { node: living(), root: smallRoot }), 'ddd-web')
    t.equal(small.count('new-order') - ordersBefore, 1)
    t.equal(small.count('finalize') - finalizedBefore, 1)
    await Promise.all(agents.filter(({ pid }) => pid === undefined).map((each) => each.start()))
    t.same(await visitAll('hardy.example', smallRoot), everywhere)
  },
)

t.test('a rate limit is reported with the time at which it expires', async (t) => {
  small.certificatesMax = 0
  await create('late', 'late.example', '--detach')
  t.match(
    (await settled('late.example')).Trouble,
    /^10\.99\.0\.1 has rate-limited late\.example until \d{4}-\d\d-\d\d \d\d:\d\d UTC \(0 certificates in 7 days\); the order is retried automatically$/,
  )
})

t.test(
  'a manager whose clock is off by days renews nothing and reports the clock problem',
  async (t) => {
    small.aheadMs = 3 * dayMs + 60_000
    const ordersBefore = small.count('new-order')
    await cluster.must(0, 'host', 'retry', 'hardy.example')
    t.match(
      (await settled('hardy.example', ({ Trouble }) => Trouble !== '')).Trouble,
      /^the clock of n\d is 3 days behind that of 10\.99\.0\.1: correct the system time; the certificate is valid until/,
    )
    t.equal(small.count('new-order'), ordersBefore)
  },
)

t.test('the managers take turns trying an unreachable ACME server', async (t) => {
  small.close()
  for (const tries of [1, 2]) {
    await cluster.must(0, 'host', 'retry', 'shop.example')
    await settled('shop.example', ({ Failure }) => Failure?.Tries === tries)
  }
  t.match(
    (await settled('shop.example')).Trouble,
    /^no manager can reach 10\.99\.0\.1 \(n\d: connection refused, n\d: connection refused\); the certificate is valid until \d{4}-\d\d-\d\d$/,
  )
  t.same(await visitAll('shop.example', smallRoot), everywhere)
})
