// Deploys a stack that was written for Traefik on two real agents. The task runs on n1, and curl
// connects to n2. No ACME server is used.

import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { hash } from '../../core/proxy-labels/reading.ts'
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

// The password hash was generated from "open sesame" with `htpasswd -B`.
const stack = `
services:
  web:
    image: nigelpoulton/ddd-web:1.0
    deploy:
      placement: { constraints: [node.role==manager] }
      labels:
        - traefik.enable=true
        - traefik.http.services.web.loadbalancer.server.port=8080
        - traefik.http.routers.web.rule=Host(\`shop.lan\`)
        - traefik.http.routers.web.tls=true
        - traefik.http.routers.admin.rule=Host(\`shop.lan\`) && PathPrefix(\`/index\`)
        - traefik.http.routers.admin.tls=true
        - traefik.http.routers.admin.middlewares=auth
        - traefik.http.middlewares.auth.basicauth.users=ali:$$2y$$05$$Tba2L/caxkAHLbzQy/9ET.TGsO63Il/aC4F13Kgb8L4eWIzwB5BFu
        - traefik.http.routers.wiki.rule=Host(\`wiki.lan\`)
        - traefik.http.routers.wiki.middlewares=sso@file
`

/** Returns the headers and the body of n2's response. */
async function ask(url: string, ...words: readonly string[]): Promise<string> {
  const { address } = lab.host(1)
  const places = ['shop.lan:443', 'wiki.lan:80'].flatMap((place) => [
    '--resolve',
    `${place}:${address}`,
  ])
  const { stdout, stderr } = await lab
    .host(0)
    .run(['curl', '-sSik', '-m', '60', ...places, ...words, url])
  return stdout + stderr
}

await t.test(
  "a password in Traefik's labels protects every path with the router's prefix",
  async (t) => {
    const file = join(lab.directory, 'stack.yml')
    writeFileSync(file, stack)
    await manager.mustCli(
      'stack',
      'deploy',
      '--detach=true',
      '--resolve-image=never',
      '-c',
      file,
      'shop',
    )
    const listed = await manager.mustCli('swarm', 'update', '--host-labels', 'traefik')
    t.match(listed, /shop\.lan\/index +shop_web:8080 +yes +password required/)
    let page = ''
    await waitFor(
      { what: 'the unprotected page', timeoutMs: 120_000, describe: () => page },
      async () => {
        page = await ask('https://shop.lan/')
        return /^HTTP\S+ 200/.test(page)
      },
    )
    const guarded = 'https://shop.lan/index.html'
    t.match(await ask(guarded), /^HTTP\S+ 401[\s\S]*www-authenticate: Basic realm="traefik"/i)
    t.match(await ask(guarded, '-u', 'ali:open barley'), /^HTTP\S+ 401/)
    t.match(await ask(guarded, '-u', 'ali:open sesame'), /^HTTP\S+ 200[\s\S]*1\.0/)
    t.match(await ask('http://wiki.lan/'), /^HTTP\S+ 404/)
    t.match(
      (await manager.cli('service', 'ps', 'shop_web')).stderr,
      'router wiki is not served: middleware sso@file',
    )
  },
)

const member = (name: string, replicas: number) => `
  ${name}:
    image: nigelpoulton/ddd-web:1.0
    stop_grace_period: 1s
    deploy:
      replicas: ${replicas}
      placement: { constraints: [node.role==manager] }
      update_config: { order: start-first, monitor: 1s }
      labels:
        - traefik.http.services.pool.loadbalancer.server.port=8080
        - traefik.http.services.pool.loadbalancer.passhostheader=false
        - traefik.http.routers.pool.rule=PathPrefix(\`/\`)
        - traefik.http.routers.pool.middlewares=users
`
const pool = `
services:${member('idle', 0)}${member('running', 1)}
  proxy:
    image: traefik:v3
    secrets: [users]
    deploy:
      replicas: 0
      labels:
        - traefik.http.middlewares.users.basicauth.usersfile=/run/secrets/users
        - traefik.http.middlewares.users.basicauth.realm=pool
secrets:
  users: { file: ./users }
`

await t.test(
  "a stack's services share a rule without a host name and Traefik's secret",
  async (t) => {
    const file = join(lab.directory, 'pool.yml')
    writeFileSync(join(lab.directory, 'users'), `ali:${hash}\n`)
    await manager.mustCli('service', 'rm', 'shop_web')
    // The older service owns the route, so the task that answers belongs to a peer of that service.
    for (const text of [pool.replace(member('running', 1), ''), pool]) {
      writeFileSync(file, text)
      await manager.mustCli(
        'stack',
        'deploy',
        '--detach=true',
        '--resolve-image=never',
        '-c',
        file,
        'pool',
      )
    }
    const url = `http://${lab.host(1).address}/`
    const signIn = () => ask(url, '-u', 'ali:open sesame')
    let page = ''
    await waitFor({ what: 'the page', timeoutMs: 120_000, describe: () => page }, async () => {
      page = await signIn()
      return /^HTTP\S+ 200/.test(page)
    })
    t.match(await ask(url), /^HTTP\S+ 401[\s\S]*www-authenticate: Basic realm="pool"/i)
    const { stdout, stderr } = await manager.cli('host', 'ls')
    t.match(stdout, /^\* +pool_idle:8080/m)
    t.match(stderr, 'router pool is served, but Skep ignores passhostheader=false')
    let isUpdating = true
    const updated = manager
      .mustCli('service', 'update', '--force', '--no-resolve-image', 'pool_running')
      .finally(() => {
        isUpdating = false
      })
    const statuses = new Set<string>()
    while (isUpdating) statuses.add((await signIn()).slice(9, 12))
    await updated
    t.same([...statuses], ['200'])
  },
)
