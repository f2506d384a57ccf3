// Migrates a real Swarm to Skep on the same two machines, following docs/migrating-from-swarm.md and
// without editing a file. A proxy finds the application through Docker's socket, and each request
// adds a row to a database. CI uses shell scripts for both, and `make soak` also uses Traefik and
// PostgreSQL.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { formatShellWords } from '../../../agent/base/shell.ts'
import { traefikProgram } from '../../../scripts/lab/conda-programs.ts'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { mustDocker } from '../../support/docker-cli.ts'
import { startEngine } from '../../support/engine.ts'
import { applicationsOf, loadApplications } from '../../support/images/applications.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const shell = 'skep/shell:1'
const serve = `["sh", "-c", "trap 'exit 0' TERM; httpd -f -p 8080 -h /www & wait"]`
const page = (command: string): string =>
  `#!/bin/sh\nbody=$(${command}) && printf '\\r\\n%s' "$body" || printf 'Status: 502\\r\\n\\r\\n'\n`
/** The image has links to /usr, so that it can run programs that need the machine's libraries. */
const proxyMounts = '"/var/run/docker.sock:/var/run/docker.sock:ro", "/usr:/usr:ro"'
const mountPage = (source: string): string =>
  `configs: [{ source: ${source}, target: /www/cgi-bin/rows, mode: 0555 }]`

/** The parts of the stack files that differ between the variants. */
interface Variant {
  readonly proxy: string
  readonly image: string
  readonly database: string
  /** A command that adds a row and prints the number of rows. */
  readonly insert: string
}

const variants: Readonly<Record<string, () => Promise<Variant>>> = {
  scripts: async () => ({
    proxy: `command: ${serve}
    ${mountPage('route')}
    volumes: [${proxyMounts}]`,
    image: shell,
    database: `command: ${serve}
    ${mountPage('store')}`,
    insert: 'timeout 2 wget -qO- http://db:8080/cgi-bin/rows?$(cat /run/secrets/password)',
  }),
  'Traefik and PostgreSQL': async () => ({
    proxy: `command: [/traefik, "--entrypoints.web.address=:8080", --providers.swarm.exposedByDefault=false,
      --providers.swarm.network=proxy, --providers.swarm.refreshSeconds=1, --global.checkNewVersion=false]
    volumes: [${proxyMounts}, "${await traefikProgram()}:/traefik:ro"]`,
    image: 'postgres:17',
    database: 'environment: { POSTGRES_PASSWORD_FILE: /run/secrets/password }',
    insert: `PGCONNECT_TIMEOUT=2 PGPASSWORD=$(cat /run/secrets/password) /usr/local/bin/psql -qAt -h db -U postgres -c 'CREATE TABLE IF NOT EXISTS visit (at timestamp); INSERT INTO visit VALUES (now()); SELECT count(*) FROM visit'`,
  }),
}

// The stacks use host-mode ports and DNS round robin, because Swarm's routing mesh and virtual IPs
// need IPVS in the kernel.
function filesOf(
  { proxy, image, database, insert }: Variant,
  directory: string,
): Record<string, string> {
  const onManager = 'endpoint_mode: dnsrr, placement: { constraints: [node.role == manager] }'
  return {
    'edge.yml': `version: "3.8"
services:
  proxy:
    image: ${shell}
    ${proxy}
    ports: [{ target: 8080, published: 80, mode: host }]
    networks: [proxy]
    deploy: { mode: global, ${onManager} }
networks: { proxy: { external: true } }
configs: { route: { file: ./route } }
`,
    'shop.yml': `version: "3.8"
services:
  web:
    image: ${image}
    command: ${serve}
    stop_signal: SIGTERM
    ${mountPage('insert')}
    secrets: [{ source: password, uid: '70', mode: 0400 }]
    networks: [proxy, back, mail]
    deploy: { ${onManager}, labels: [traefik.enable=true, "traefik.http.routers.shop.rule=PathPrefix(\`/\`)",
      traefik.http.services.shop.loadbalancer.server.port=8080] }
  db:
    image: ${image}
    ${database}
    secrets: [password, key]
    volumes: ["data:/var/lib/postgresql/data"]
    networks: [back]
    deploy:
      endpoint_mode: dnsrr
      restart_policy: { max_attempts: 1 }
      placement: { constraints: [node.labels.disk == ssd] }
  mailer:
    image: ${shell}
    command: ["sh", "-c", "echo start >> /spool/log; trap 'sleep 2; echo stop >> /spool/log; exit' TERM; sleep 1d & wait"]
    volumes: ["${directory}/spool:/spool"]
    networks: [mail]
    deploy: { ${onManager} }
networks: { proxy: { external: true }, back: {}, mail: { ipam: { config: [{ subnet: 10.0.9.0/24 }] } } }
volumes: { data: {} }
secrets: { password: { external: true }, key: { file: ./key } }
configs: { insert: { file: ./insert }, store: { file: ./store } }
`,
    key: 'only on the worker\n',
    insert: page(insert),
    route: page(
      `timeout 2 wget -qO- http://$(/usr/bin/curl -s --unix-socket /var/run/docker.sock 'http://d/services?filters=%7B%22label%22:%7B%22traefik.enable%22:true%7D%7D' | grep -o 'shop_web' | head -1):8080/cgi-bin/rows`,
    ),
    store: page(
      'cd /var/lib/postgresql/data && [ "$QUERY_STRING" = "$(cat /run/secrets/password)" ] && echo row >> rows && wc -l < rows',
    ),
  }
}

for (const name of selectVariants(Object.keys(variants), ['scripts'])) {
  t.test(`a Swarm with ${name} moves to Skep`, async (t) => {
    const variant = await (variants[name] as () => Promise<Variant>)()
    const lab = await openLab({ hosts: 2 })
    t.teardown(() => lab.close())
    t.bail = true
    const [n1, n2] = [lab.host(0), lab.host(1)]
    const pathOf = (file: string): string => join(lab.directory, file)
    const files = filesOf(variant, lab.directory)
    for (const [file, content] of Object.entries(files)) writeFileSync(pathOf(file), content)
    mkdirSync(pathOf('spool'))
    const [engine1, engine2] = await Promise.all([startEngine(n1), startEngine(n2)])
    const links = ['lib', 'lib64'].map((path) => ({ path, link: `usr/${path}` }))
    for (const engine of [engine1, engine2]) {
      await engine.host.run(['ln', '-s', engine.socket, '/run/docker.sock'])
      await importImage(engine, { ...shellImage(), files: links })
      if (variant.image !== shell)
        await loadApplications(engine, await applicationsOf(`  image: ${variant.image}`))
    }
    const swarm = (...args: readonly string[]): Promise<string> =>
      mustDocker({ host: engine1.url }, ...args)
    const worker = (...args: readonly string[]): Promise<string> =>
      mustDocker({ host: engine2.url }, ...args)
    const addRow = async (): Promise<number> => {
      const text = await n1.fetch('http://127.0.0.1/cgi-bin/rows', 3_000)
      if (!/^\d+$/.test(text)) throw new Error(`the site responded with ${text}`)
      return Number(text)
    }

    await swarm('swarm', 'init', '--advertise-addr', n1.address)
    await worker(
      'swarm',
      'join',
      '--token',
      await swarm('swarm', 'join-token', '-q', 'worker'),
      n1.address,
    )
    await swarm('node', 'update', '--label-add', 'disk=ssd', 'n2')
    await swarm('network', 'create', '--driver', 'overlay', '--attachable', 'proxy')
    await mustDocker({ host: engine1.url, input: 'horse' }, 'secret', 'create', 'password', '-')
    for (const stack of ['edge', 'shop'])
      await swarm('stack', 'deploy', '--resolve-image=never', '-c', pathOf(`${stack}.yml`), stack)
    const once = [
      '--detach',
      '--no-resolve-image',
      '--network',
      'host',
      '--restart-condition',
      'none',
    ]
    await swarm('service', 'create', ...once, '--name', 'setup', shell, 'true')
    await swarm('run', '--detach', '--init', '--network', 'proxy', '--name', 'visitor', shell)
    const [agent, second] = await Promise.all([
      startAgent(n1, { engine: engine1 }),
      startAgent(n2, { engine: engine2 }),
    ])
    const describeSwarm = (): Promise<string> => swarm('stack', 'ps', '--no-trunc', 'shop')
    await waitFor({ what: 'site on Swarm', timeoutMs: 120_000, describe: describeSwarm }, addRow)
    await waitFor(
      { what: 'settled tasks', timeoutMs: 60_000, describe: describeSwarm },
      async () => {
        const tasks = (await engine1.json({ path: '/tasks' })) as {
          DesiredState: string
          Status: { State: string }
        }[]
        return tasks.every(({ DesiredState, Status }) =>
          DesiredState === 'running'
            ? Status.State === 'running'
            : Status.State === 'complete' || Status.State === 'failed',
        )
      },
    )
    // The manager now looks as if the database had run there once.
    await swarm('node', 'update', '--label-add', 'disk=ssd', 'n1')
    await swarm('volume', 'create', 'shop_data')

    const importing = (...args: readonly string[]) =>
      agent.cli('swarm', 'import', '--from', engine1.url, ...args)
    const objectsOf = (
      target: Pick<typeof engine1, 'json'>,
      kinds: readonly string[],
    ): Promise<unknown> =>
      Promise.all(
        kinds.map(async (kind) => {
          const all = (await target.json({ path: `/${kind}` })) as unknown[]
          return all.map((each) => JSON.stringify(each)).toSorted()
        }),
      )
    const swarmObjects = (): Promise<unknown> =>
      objectsOf(engine1, [
        'services',
        'tasks',
        'nodes',
        'secrets',
        'configs',
        `networks?filters=${encodeURIComponent('{"scope":["swarm"]}')}`,
      ])
    /** Runs printed commands on the manager. The stand-in for ssh runs its command against n2's engine. */
    const paste = async (commands: string): Promise<void> => {
      const script = `agent() { ${formatShellWords([...agentCommand(), '-H', agent.url])} "$@"; }
ssh() { shift; DOCKER_HOST=${engine2.url} sh -c "$*"; }
${commands}`
      const ended = await n1.run(['sh', '-ec', script], 120_000)
      if (ended.code !== 0) throw new Error(`${commands}\n${ended.stdout}${ended.stderr}`)
    }
    const before = await swarmObjects()

    await t.test(
      'init names the process that uses its port and suggests --listen-addr',
      async (t) => {
        const refused = await agent.cli('init')
        t.match(refused.stderr, /:2377: the address is in use by dockerd \(process \d+\)/)
        const flag = /--listen-addr \S+:2378/.exec(refused.stderr)?.[0] ?? ''
        t.match(await agent.mustCli('init', ...flag.split(' ')), /agent join \S+:2378\n/)
      },
    )

    await t.test('the import lists all obstacles, and its remedies remove them', async (t) => {
      const refused = await importing('shop')
      t.equal(refused.code, 1)
      t.match(refused.stderr, /node n2 is not a ready node of Skep/)
      t.match(refused.stderr, /Import all of them: shop edge\n/)
      t.same(await objectsOf(agent, ['services', 'secrets', 'configs']), [[], [], []])
      t.match((await agent.cli('swarm', 'import', '--from', agent.url)).stderr, /is a Skep agent/)
      t.match((await agent.cli('swarm', 'import', '--from', engine2.url)).stderr, /is a worker/)
      await second.mustCli(
        'join',
        '--listen-addr',
        '0.0.0.0:2378',
        await agent.mustCli('token', 'worker', '-q'),
      )
      await paste(
        /shop_key can be read only on n2\. Run: (.*)/.exec(refused.stderr)?.[1] ?? 'false',
      )
    })

    await t.test('--dry-run prints the plan, and changes neither cluster', async (t) => {
      const kinds = ['services', 'secrets', 'configs']
      const own = await objectsOf(agent, kinds)
      const { stdout, stderr } = await waitFor({ what: 'plan', timeoutMs: 60_000 }, async () => {
        const ended = await importing('--dry-run')
        if (ended.code !== 0) throw new Error(ended.stderr)
        return ended
      })
      t.comment(`${stdout}${stderr}`)
      t.match(stdout, 'edge and shop share the network proxy')
      t.match(stdout, 'shop_db will run on n2')
      t.match(stdout, 'setup is imported stopped, because it is a job')
      t.match(stderr, "Standalone containers use Swarm's network proxy")
      t.same(await objectsOf(agent, kinds), own)
      t.equal(await agent.mustCli('node', 'inspect', '-f', '{{len .Spec.Labels}}', 'n2'), '0')
      t.same(await swarmObjects(), before)
    })

    await t.test('a service that is deployed without an import waits for Swarm too', async (t) => {
      const flags = ['--detach', '--no-resolve-image', '--constraint=node.role==manager']
      const mount = (name: string): string => `--mount=type=bind,src=${pathOf(name)},dst=/data`
      // Swarm has no container for these services, as between two tasks, so no node can see them.
      for (const name of ['blog_db', 'wiki']) {
        mkdirSync(pathOf(name))
        const own = [`--name=${name}`, mount(name), '--constraint=node.labels.absent==1']
        await swarm('service', 'create', ...flags, ...own, shell)
      }
      const db = { image: shell, volumes: [`${pathOf('blog_db')}:/data`], network_mode: 'none' }
      writeFileSync(pathOf('blog.yml'), JSON.stringify({ services: { db } }))
      for (const words of [
        ['stack', 'deploy', '--detach', '--resolve-image=never', '-c', pathOf('blog.yml'), 'blog'],
        ['service', 'create', ...flags, '--name=wiki', mount('wiki'), shell],
      ])
        t.match((await agent.cli(...words)).stderr, 'Docker Swarm still writes to directory')
      const describe = () => agent.mustCli('service', 'ps', '--no-trunc', 'blog_db', 'wiki')
      const awaitBoth = (pattern: RegExp): Promise<unknown> =>
        waitFor({ what: `${pattern}`, timeoutMs: 60_000, describe }, async () => {
          return (await describe()).match(pattern)?.length === 2
        })
      await awaitBoth(/waits for Docker Swarm to remove/g)
      await swarm('service', 'rm', 'blog_db', 'wiki')
      await awaitBoth(/Running +Running/g)
      await agent.mustCli('service', 'rm', 'wiki')
      await agent.mustCli('stack', 'rm', '--detach=false', 'blog')
    })

    const taskIds = (): Promise<string> =>
      agent.mustCli('service', 'ps', '-q', 'edge_proxy', 'shop_web', 'shop_db', 'shop_mailer')
    const describe = async (): Promise<string> =>
      `${(await agent.cli('status')).stdout}${await agent.mustCli('stack', 'ps', '--no-trunc', 'shop')}`
    const spool = (): string => readFileSync(pathOf('spool/log'), 'utf8')
    let commands = ''

    await t.test(
      'the import starts no second writer, and leaves the Swarm as it was',
      async (t) => {
        const imported = await importing()
        t.equal(imported.code, 0, imported.stderr)
        commands = imported.stdout.split('To switch to Skep, run:\n')[1] ?? ''
        t.comment(commands)
        const awaitWaiting = (): Promise<string> =>
          waitFor({ what: 'waiting tasks', timeoutMs: 60_000, describe }, async () => {
            const { stdout } = await agent.cli('status')
            const isWaiting = (name: string): boolean =>
              new RegExp(`^${name}\\S* (on n1 )?is waiting for Docker Swarm`, 'm').test(stdout)
            return ['shop_db', 'edge_proxy', 'shop_web', 'shop_mailer'].every(isWaiting) && stdout
          })
        t.comment(await awaitWaiting())
        await agent.restart()
        await awaitWaiting()
        const again = await waitFor({ what: 'second import', timeoutMs: 60_000 }, async () => {
          const ended = await importing()
          if (ended.code !== 0) throw new Error(ended.stderr)
          return ended.stdout
        })
        t.match(again, 'There is nothing left to import.')
        t.ok(again.endsWith(commands), 'a second run prints the same commands')
        t.equal(await worker('ps', '--all', '--quiet', '--filter', 'label=skep.node'), '')
        t.equal(spool(), 'start\n')
        t.match(await agent.mustCli('network', 'inspect', 'shop_mail'), '"10.0.9.0/24"')
        t.same(await swarmObjects(), before)
      },
    )

    await t.test(
      'no task starts while Swarm has no container, or after a deployment',
      async (t) => {
        const count = await addRow()
        await agent.mustCli(
          'stack',
          'deploy',
          '--detach',
          '--resolve-image=never',
          '-c',
          pathOf('edge.yml'),
          'edge',
        )
        await agent.mustCli('service', 'rm', 'shop_mailer')
        const shop = ['--resolve-image=never', '-c', pathOf('shop.yml'), 'shop']
        await agent.mustCli('stack', 'deploy', '--detach', ...shop)
        await agent.mustCli(
          'service',
          'update',
          '--detach',
          '--constraint-add=node.hostname==n2',
          'shop_db',
        )
        await swarm('service', 'scale', '--detach', 'shop_db=0')
        const filter = 'label=com.docker.swarm.service.name=shop_db'
        await waitFor({ what: 'end of the database', timeoutMs: 60_000 }, async () => {
          return (await worker('ps', '--all', '--quiet', '--filter', filter)) === ''
        })
        await swarm(
          'service',
          'update',
          '--detach',
          '--replicas=1',
          '--constraint-add=node.hostname==n2',
          'shop_db',
        )
        t.ok(
          (await waitFor(
            { what: 'site on Swarm', timeoutMs: 120_000, describe: describeSwarm },
            addRow,
          )) > count,
        )
        for (const client of [swarm, worker])
          t.equal(await client('ps', '--all', '--quiet', '--filter', 'label=skep.node'), '')
        t.equal(spool(), 'start\n')
      },
    )

    await t.test('the printed commands move the site to Skep with all its rows', async (t) => {
      const seen = [{ count: await addRow(), atMs: performance.now() }]
      let isOver = false
      const visiting = (async () => {
        for (; !isOver; await sleep(100)) {
          const count = await addRow().catch(() => undefined)
          if (count !== undefined) seen.push({ count, atMs: performance.now() })
        }
      })()
      try {
        await paste(commands.replace('agent status', ''))
        await waitFor({ what: 'tasks on Skep', timeoutMs: 120_000, describe }, async () => {
          const { code, stdout } = await agent.cli('status')
          return code === 0 && !/Swarm|progress/.test(stdout)
        })
        const count = seen.length
        await waitFor(
          { what: 'site on Skep', timeoutMs: 60_000, describe },
          () => seen.length > count,
        )
      } finally {
        isOver = true
        await visiting
      }
      const steps = seen.slice(1).map(({ count, atMs }, at) => ({
        added: count - (seen[at]?.count ?? 0),
        gapMs: atMs - (seen[at]?.atMs ?? 0),
      }))
      t.comment(`downtime: ${(Math.max(...steps.map(({ gapMs }) => gapMs)) / 1000).toFixed(1)} s`)
      t.same(
        steps.filter(({ added }) => added < 1),
        [],
        'no acknowledged row is lost',
      )
      await waitFor(
        { what: 'new mailer', timeoutMs: 60_000, describe: spool },
        () => spool() === 'start\nstop\nstart\n',
      )
      t.equal(
        await agent.mustCli('exec', 'shop_db', 'cat', '/run/secrets/key'),
        'only on the worker',
      )
      t.equal(
        await agent.mustCli('service', 'ps', '-q', 'setup'),
        '',
        'the finished job has not run again',
      )
    })

    await t.test(
      'the original files take over without a restart, and the machines leave the Swarm',
      async (t) => {
        const ids = await taskIds()
        for (const stack of ['edge', 'shop'])
          await agent.mustCli(
            'stack',
            'deploy',
            '--resolve-image=never',
            '-c',
            pathOf(`${stack}.yml`),
            stack,
          )
        t.notMatch(
          await agent.mustCli('service', 'inspect', '-f', '{{json .Spec}}', 'shop_db'),
          'node.hostname',
        )
        await swarm('rm', '--force', 'visitor')
        await worker('swarm', 'leave')
        await swarm('swarm', 'leave', '--force')
        t.ok((await waitFor({ what: 'site', timeoutMs: 60_000, describe }, addRow)) > 2)
        t.same((await taskIds()).split('\n').toSorted(), ids.split('\n').toSorted())
      },
    )
  })
}
