// Tests host names in stacks on a real manager: validation before any object is created, moving a
// name between services, and the versions of a certificate's secret. No service has a task, and no
// ACME server is used.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import type { ProcessResult } from '../../../scripts/process.ts'
import { startAgent } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'

const lab = await openLab({ hosts: 1 })
t.teardown(() => lab.close())
const agent = await startAgent(lab.host(0), {})
await agent.mustCli('swarm', 'init', '--acme', 'off')

type Labels = Readonly<Record<string, string>>

/**
 * Deploys a stack. `services` maps each service's key to its `skep.host` label, or to all of its
 * labels.
 */
function deploy(
  stack: string,
  services: Readonly<Record<string, string | Labels>>,
  { flags = [], secret }: { readonly flags?: readonly string[]; readonly secret?: string } = {},
): Promise<ProcessResult> {
  const all = Object.entries(services).map(([key, said]) => {
    const labels = typeof said === 'string' ? { 'skep.host': said } : said
    return [key, { image: 'web', deploy: { replicas: 0, labels } }]
  })
  if (secret !== undefined) writeFileSync(join(lab.directory, 'tls.pem'), secret)
  const secrets = secret === undefined ? {} : { secrets: { tls: { file: './tls.pem' } } }
  const path = join(lab.directory, 'stack.yml')
  writeFileSync(path, JSON.stringify({ services: Object.fromEntries(all), ...secrets }))
  const words = ['--detach=true', '--resolve-image=never', ...flags, '-c', path, stack]
  return agent.cli('stack', 'deploy', ...words)
}

async function list(path: string): Promise<readonly { Name: string; Labels: Labels }[]> {
  const all = (await agent.json({ path })) as { Spec: { Name: string; Labels: Labels } }[]
  return all.map(({ Spec }) => Spec).sort((a, b) => (a.Name < b.Name ? -1 : 1))
}

async function hosts(): Promise<readonly string[]> {
  const services = await list('/services')
  return services.map(({ Name, Labels }) => `${Name} ${Labels['skep.host'] ?? '-'}`)
}

await t.test('a host name that is in use is rejected before any object is created', async (t) => {
  t.match(await deploy('shop', { a: 'a.lan,both.lan', b: 'b.lan' }), { code: 0 })
  const missing = { 'skep.host': 'z.lan', 'skep.host.https': 'secret:none' }
  const refused = await deploy('other', { w: 'w.lan', x: 'A.lan:81', y: 'w.lan/', z: missing })
  t.equal(refused.code, 1)
  t.match(refused.stderr, 'services.x.deploy.labels: host a.lan/ is already used by service shop_a')
  t.match(
    refused.stderr,
    'services.y.deploy.labels: host w.lan/ is already used by service other_w',
  )
  t.match(refused.stderr, 'services.z.deploy.labels: secret not found: none')
  t.notMatch(await agent.mustCli('network', 'ls'), 'other_default')
  t.same(await hosts(), ['shop_a a.lan,both.lan', 'shop_b b.lan'])
})

await t.test('two services can swap their host names in one deployment', async (t) => {
  const b = { 'skep.host': 'a.lan', 'skep.host.https': 'off' }
  const moved = await deploy('shop', { a: 'b.lan,both.lan', b })
  t.match(moved, { code: 0, stdout: /Moving host b.lan\/ from service shop_b to shop_a/ })
  t.same(await hosts(), ['shop_a b.lan,both.lan', 'shop_b a.lan'])
  t.match(await deploy('shop', { a: 'a.lan', b: 'both.lan' }), { code: 0 })
  t.same(await hosts(), ['shop_a a.lan', 'shop_b both.lan'])
})

await t.test(
  'a service that was removed from the file keeps its host name unless it is pruned',
  async (t) => {
    t.match(await deploy('shop', { c: 'a.lan' }), {
      code: 1,
      stderr: /is already used by service shop_a/,
    })
    t.match(await deploy('shop', { c: 'a.lan' }, { flags: ['--prune'] }), { code: 0 })
    t.same(await hosts(), ['shop_c a.lan'])
  },
)

await t.test(
  'the secret of a certificate is created, and its newest version is used',
  async (t) => {
    const services = { c: { 'skep.host': 'a.lan', 'skep.host.https': 'secret:tls' } }
    const inFull = { c: { ...services.c, 'skep.host.https': 'secret:shop_tls' } }
    t.match(await deploy('shop', inFull, { secret: 'first' }), { code: 0 })
    t.match(await deploy('shop', services, { secret: 'second' }), { code: 0 })
    t.match(await list('/services'), [{ Labels: { 'skep.host.https': 'secret:shop_tls' } }])
    const secrets = (await list('/secrets')).map(({ Name }) => Name)
    t.match(secrets.join(), /^shop_tls,shop_tls\.[0-9a-f]{10}$/, 'a revision keeps the first')
    t.match(await agent.cli('secret', 'rm', secrets[1]), { code: 1, stderr: /in use by .* shop_c/ })
    t.match(await agent.cli('secret', 'rm', secrets[0]), { code: 0 })
    t.match(await deploy('shop', services, { secret: 'second' }), { code: 0 })
    await agent.mustCli('stack', 'rm', 'shop')
    t.same(await list('/secrets'), [])
  },
)
