// Tests forward authentication on two real agents. The tasks run on the manager and share no
// network, and curl connects to the worker.

import t, { type Test } from 'tap'
import { startAgent } from '../../support/agent.ts'
import { importTestImages } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'

const lab = await openLab({ hosts: 2 })
t.teardown(() => lab.close())
const [manager, worker] = await Promise.all([
  startAgent(lab.host(0), {}),
  startAgent(lab.host(1), {}),
])
await manager.mustCli('swarm', 'init', '--acme', 'off')
await worker.mustCli('join', (await manager.mustCli('token', 'worker', '-q')).trim())
await importTestImages(manager)

function create(name: string, ...words: readonly string[]): Promise<string> {
  const usual = ['--detach', '--no-resolve-image', '--constraint', 'node.role==manager']
  return manager.mustCli('service', 'create', '--name', name, ...usual, ...words)
}

async function awaitText(t: Test, wanted: RegExp, read: () => Promise<string>): Promise<void> {
  let text = ''
  await waitFor({ what: `${wanted}`, timeoutMs: 40_000, describe: () => text }, async () => {
    text = await read()
    return wanted.test(text)
  })
  t.pass(`${wanted}`)
}

function page(...words: readonly string[]): () => Promise<string> {
  const curl = ['curl', '-sSi', '-m', '30', '-H', 'Host: shop.lan', ...words]
  return async () => (await lab.host(0).run([...curl, `http://${lab.host(1).address}/`])).stdout
}

const status = async (): Promise<string> => (await manager.cli('status')).stdout
const image = 'nigelpoulton/ddd-web:1.0'

await t.test('a request passes only if the service or address in the URL admits it', async (t) => {
  const labels = ['=shop.lan:8080', '.https=off', '.forward-auth=http://auth:9091/']
  await create('shop', ...labels.flatMap((label) => ['--label', `skep.host${label}`]), image)
  await awaitText(t, /^HTTP\S+ 503[\s\S]*authentication server/, page())
  await awaitText(t, /authentication service auth does not exist/, status)

  const script = `mkdir /auth; echo >/auth/index.html; echo /:ann:secret >/auth.conf
httpd -p 9091 -h /auth -c /auth.conf; trap 'exit 0' TERM; sleep 1000000 & wait`
  await create('auth', image, 'sh', '-c', script)
  await awaitText(t, /^HTTP\S+ 401[\s\S]*WWW-Authenticate: Basic/, page())
  await awaitText(t, /^HTTP\S+ 200[\s\S]*ddd-web version 1\.0/, page('-u', 'ann:secret'))
  await awaitText(t, /^(?![\s\S]*authentication)/, status)

  // An address is outside the cluster, so the worker's agent asks the published port.
  await manager.mustCli('service', 'update', '--detach', '--publish-add', '9091:9091', 'auth')
  const outside = `skep.host.forward-auth=http://${lab.host(0).address}:9091/missing`
  await manager.mustCli('service', 'update', '--detach', '--label-add', outside, 'shop')
  await awaitText(t, /^HTTP\S+ 404[\s\S]*The requested URL was not found/, page('-u', 'ann:secret'))
})
