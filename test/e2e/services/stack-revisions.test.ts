// Tests the revisions of a stack with real containers: rollbacks, renamed writers, protections and
// replaced networks, for Skep's own client and for clients that update services one by one.

import { spawn } from 'node:child_process'
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import t from 'tap'
import { agentCommand, startAgent } from '../../support/agent.ts'
import { startEngine } from '../../support/engine.ts'
import { importImage, shellImage } from '../../support/images/images.ts'
import { openLab } from '../../support/lab.ts'
import { releasedCommand } from '../../support/released.ts'
import { selectVariants } from '../../support/variants.ts'
import { waitFor } from '../../support/wait.ts'

const image = shellImage()
const quick = {
  restart_policy: { delay: '10ms' },
  update_config: { monitor: '500ms' },
  rollback_config: { monitor: '500ms' },
}
const shell = (program: string, rest = {}, labels = {}) => ({
  image: `${image.name}:${image.tag}`,
  entrypoint: ['sh', '-c', program],
  stop_signal: 'SIGKILL',
  deploy: { ...quick, labels },
  ...rest,
})
/** Appends its name to a file, and keeps doing so for a second after it is asked to stop. */
const writer = (name: string, source: string) =>
  shell(`while true; do echo ${name} >> /data/log; sleep 0.05; done`, {
    volumes: [`${source}:/data`],
    stop_signal: 'SIGTERM',
    stop_grace_period: '1s',
  })

for (const runtime of selectVariants(['built-in', 'docker'], ['built-in'])) {
  t.test(`stacks have revisions (${runtime})`, async (t) => {
    const lab = await openLab({ hosts: 1 })
    t.teardown(() => lab.close())
    const host = lab.host(0)
    const engine = runtime === 'docker' ? await startEngine(host) : undefined
    const agent = await startAgent(host, engine ? { engine } : {})
    await importImage(agent, image)
    await agent.mustCli('init', '--acme', 'off')
    const write = (content: object, directory = host.directory): string => {
      mkdirSync(directory, { recursive: true })
      writeFileSync(`${directory}/compose.yaml`, JSON.stringify({ version: '3.9', ...content }))
      return `${directory}/compose.yaml`
    }
    const up = (stack: string, content: object, ...flags: string[]) =>
      agent.cli(
        'stack',
        'deploy',
        '--resolve-image=never',
        '-q',
        '-c',
        write(content),
        ...flags,
        stack,
      )
    const mustUp = async (stack: string, content: object, ...flags: string[]) => {
      const result = await up(stack, content, '--rollback-on-failure', ...flags)
      if (result.code !== 0) throw new Error(result.stderr)
      return result
    }
    const history = (stack: string) =>
      agent.mustCli('stack', 'history', '--format={{.Revision}} {{.Status}}', stack)
    const specs = async (stack: string) => {
      const all = await agent.json({ path: '/services' })
      return Object.fromEntries(
        all
          .filter(({ Spec }) => Spec.Name.startsWith(`${stack}_`))
          .map(({ Spec }) => [Spec.Name, Spec]),
      )
    }
    const until = (what: string, check: () => unknown) =>
      waitFor({ what, timeoutMs: 60_000 }, async () => Boolean(await check()))
    /** Returns the writers of a directory in the order of their turns. */
    const turns = (directory: string): string =>
      readFileSync(`${directory}/log`, { encoding: 'utf8', flag: 'a+' })
        .split('\n')
        .filter((line, at, all) => line !== all[at - 1])
        .join(' ')
        .trim()

    await t.test('a failed revision is undone as a whole, with its configs', async (t) => {
      const version = (motd: string, program: string, more = {}) => ({
        services: { db: shell('sleep 999', { configs: ['motd'] }), web: shell(program), ...more },
        configs: { motd: { content: motd } },
      })
      t.notMatch((await mustUp('a', version('one', 'sleep 999'))).stderr, /state version/)
      const good = await specs('a')
      const broken = version('two', 'echo no database; exit 3', { extra: shell('sleep 999') })
      // A busy Docker can take seconds to report an exit, and a later failure does not count.
      broken.services.web.deploy.update_config = { monitor: '30s' }
      const failed = await up('a', broken, '--rollback-on-failure')
      t.match(
        failed,
        { code: 1, stderr: /\| no database[\s\S]*runs revision 1 again/ },
        failed.stderr,
      )
      t.strictSame(await specs('a'), good)
      for (const _ of [1, 2]) t.equal((await up('a', broken, '--detach=false')).code, 1)
      await until('the verdict', async () => (await history('a')) === '1 good\n2 failed (current)')
      await agent.mustCli('service', 'rollback', '-q', 'a_web')
      t.strictSame(
        (await specs('a'))['a_web'],
        good['a_web'],
        'the repetition keeps the previous spec',
      )
      t.match(await agent.mustCli('stack', 'rollback', '-q', 'a'), /- service a_extra/)
      t.strictSame(await specs('a'), good)
      t.equal(await agent.mustCli('exec', 'a_db', 'cat', '/motd'), 'one')
      const names = await agent.mustCli('config', 'ls', '--format={{.Name}}')
      await until(
        'the removal',
        async () => (await agent.cli('config', 'rm', /a_motd\.\w+/.exec(names)[0])).code === 0,
      )
      t.match(await agent.cli('stack', 'rollback', 'a', '2'), {
        code: 1,
        stderr: /a_motd\.\w+ has been removed/,
      })
      await agent.mustCli('stack', 'rm', 'a')
      t.match(await agent.cli('stack', 'history', 'a'), { code: 1, stderr: /nothing found/ })
    })

    await t.test('a rollback restores an image that was rebuilt under its name', async (t) => {
      const files = { services: { web: shell('sleep 999', { image: 'localhost/built:1' }) } }
      for (const build of ['one', 'two']) {
        await importImage(agent, {
          ...image,
          name: 'localhost/built',
          tag: '1',
          files: [...(image.files ?? []), { path: 'build', content: build }],
        })
        await mustUp('f', files)
      }
      const build = () => agent.mustCli('exec', 'f_web', 'cat', '/build')
      t.equal(await build(), 'two')
      if (runtime === 'built-in') {
        // Without its ended task, only the revision keeps the first build from being pruned.
        await agent.mustCli('swarm', 'update', '--task-history-limit=1')
        await until(
          'one container',
          async () => (await agent.json({ path: '/containers/json?all=1' })).length === 1,
        )
        await agent.mustCli('image', 'prune', '--force')
        await agent.mustCli('swarm', 'update', '--task-history-limit=5')
      }
      await agent.mustCli('stack', 'rollback', '-q', 'f')
      await agent.mustCli('service', 'update', '-q', '--force', 'f_web')
      t.equal(await build(), 'one')
      await agent.mustCli('stack', 'rm', 'f')
    })

    await t.test('a renamed writer starts only after its predecessor has stopped', async (t) => {
      const data = `${host.directory}/b`
      mkdirSync(data)
      const named = (name: string) => ({
        services: { [name]: { ...writer(name, data), ports: ['8001:80'] } },
      })
      await mustUp('b', named('db'))
      t.match(await up('b', named('pg')), { code: 1, stderr: /second writer.*--prune/ })
      await mustUp('b', named('pg'), '--prune')
      await agent.mustCli('stack', 'rollback', '-q', 'b')
      t.equal(turns(data), 'db pg db')
      await agent.mustCli('stack', 'rm', 'b')
    })

    await t.test("a protection that ends in a rename by Docker's CLI is noted", async (t) => {
      const deploy = async (name: string, labels: object): Promise<void> => {
        const service = shell('sleep 999', {}, { 'skep.host': 'r.test:80', ...labels })
        const args = [
          '--resolve-image=never',
          '--prune',
          '-c',
          write({ services: { [name]: service } }),
        ]
        const command = ['docker', '-H', agent.url, 'stack', 'deploy', ...args, 'r']
        t.match(await host.run(command, 120_000), { code: 0 })
      }
      const status = async (): Promise<string> => (await agent.cli('status')).stdout
      await deploy('web', { 'skep.host.allow': '10.1.1.1' })
      await deploy('app', {})
      t.match(await status(), /Service r_app loses the label skep\.host\.allow/)
      await deploy('app', {})
      t.notMatch(await status(), /loses the label/)
      await agent.mustCli('stack', 'rm', 'r')
    })

    await t.test("the preview of a rollback shows the leader's refusal", async (t) => {
      const onPort = (port: number) => ({
        services: { web: shell('sleep 999', { ports: [`${port}:80`] }) },
      })
      await mustUp('p', onPort(8101))
      await mustUp('p', onPort(8102))
      await mustUp('q', onPort(8101))
      const preview = await agent.cli('stack', 'rollback', '--dry-run', 'p')
      t.match(preview, { code: 1, stderr: /8101.* already in use/ })
      await agent.mustCli('stack', 'rm', 'p', 'q')
    })

    for (const client of selectVariants(['docker', '2ebe45ec'], ['docker'])) {
      await t.test(
        `a writer that ${client} renames waits, but declared sharing does not`,
        async (t) => {
          const data = `${host.directory}/${client}`
          mkdirSync(data)
          const command =
            client === 'docker'
              ? ['docker']
              : await releasedCommand(`${lab.directory}/released`, client)
          const files = (...names: string[]) => ({
            services: Object.fromEntries(names.map((name) => [name, writer(name, data)])),
          })
          const deploy = async (content: object, ...flags: string[]) => {
            const args = [
              '-H',
              agent.url,
              'stack',
              'deploy',
              '--resolve-image=never',
              '-c',
              write(content),
              ...flags,
              'c',
            ]
            t.match(await host.run([...command, ...args], 120_000), { code: 0 })
          }
          await deploy(files('db'))
          await until('the first writer', () => turns(data) === 'db')
          await deploy(files('pg'))
          await until('the wait', async () =>
            /waits for c_db to be removed/.test(
              await agent.mustCli('service', 'ps', '--no-trunc', 'c_pg'),
            ),
          )
          await deploy(files('pg'), '--prune')
          await until('the second writer', () => turns(data).endsWith('pg'))
          t.equal(turns(data), 'db pg')
          await deploy(files('aux', 'pg', 'zip'))
          await until('all writers', () => /aux/.test(turns(data)) && /zip/.test(turns(data)))
          const before = await specs('c')
          await mustUp('c', files('pg'), '--prune')
          await agent.mustCli('stack', 'rollback', '-d', 'c')
          t.strictSame(await specs('c'), before, 'the running specs became the first revision')
          await agent.mustCli('stack', 'rm', '--detach=false', 'c')
        },
      )
    }

    await t.test('a project directory gets no writer from another stack or project', async (t) => {
      const deploy = (directory: string, name: string, ...args: string[]) => {
        const path = write(
          { services: { db: writer(name, './data') } },
          `${host.directory}/${directory}/site`,
        )
        return agent.cli(
          'stack',
          'deploy',
          '--rules=compose',
          '--resolve-image=never',
          '--detach=false',
          '-c',
          path,
          ...args,
        )
      }
      t.match(await deploy('one', 'one'), { code: 0 })
      t.match(await deploy('one', 'one', 'db'), { code: 1, stderr: /second writer.*site_db/ })
      t.match(await deploy('two', 'two'), { code: 1, stderr: /was deployed from .*one\/site/ })
      t.match(await deploy('checkout', 'one'), { code: 0 })
      t.equal(turns(`${host.directory}/one/site/data`), 'one')
      await agent.mustCli('stack', 'rm', 'site')
    })

    await t.test(
      'a guard that was added by hand survives, and a changed network is replaced',
      async (t) => {
        const site = (labels = {}, internal = false) => ({
          services: {
            web: shell(
              'echo hello > /index.html; httpd -f -h /',
              {},
              { 'skep.host': 'd.lan:80', 'skep.host.https': 'off', ...labels },
            ),
            client: shell('sleep 999'),
          },
          networks: { default: { internal, ipam: { config: [{ subnet: '10.77.0.0/24' }] } } },
        })
        const answers = (status: string) =>
          until(`status ${status}`, async () => {
            const curl = [
              'curl',
              '-so',
              '/dev/null',
              '-w',
              '%{http_code}',
              '-H',
              'Host: d.lan',
              'http://127.0.0.1/',
            ]
            return (await host.run(curl)).stdout === status
          })
        const guard = { 'skep.host.allow': '192.0.2.1' }
        await mustUp('d', site())
        await agent.mustCli(
          'service',
          'update',
          '-d',
          '--label-add=skep.host.allow=192.0.2.1',
          'd_web',
        )
        t.match((await mustUp('d', site())).stderr, /keeps skep\.host\.allow/)
        await answers('403')
        t.equal(await history('d'), '1 good (current)')
        await mustUp('d', site(guard))
        t.match((await mustUp('d', site())).stderr, /loses the label skep\.host\.allow/)
        await answers('200')
        await mustUp('d', site({}, true))
        // Docker isolates a network in its firewall, and may still give containers a default route.
        const isInternal = async (): Promise<boolean> =>
          engine
            ? (await engine.json({ path: '/networks' })).some(({ Internal }) => Internal)
            : !(await agent.mustCli('exec', 'd_client', 'ip', 'route')).includes('default')
        t.equal(await agent.mustCli('exec', 'd_client', 'wget', '-qO-', 'web'), 'hello')
        t.ok(await isInternal())
        await agent.mustCli('stack', 'rollback', '-q', 'd')
        // The node removes the engine's earlier network only after its last container.
        await until('an open network', async () => !(await isInternal()))
        await agent.mustCli('stack', 'rm', 'd')
      },
    )

    await t.test(
      'a large stack is refused as a whole, and is completed without its client',
      async (t) => {
        const large = (word: string, lastLabels = {}) => {
          const service = (labels: object) =>
            shell(word.repeat(400), { deploy: { replicas: 0, labels }, network_mode: 'none' })
          const keys = Array.from({ length: 330 }, (_, at) => `s${1000 + at}`)
          return {
            'x-skep-rules': 'compose',
            services: {
              ...Object.fromEntries(keys.map((key) => [key, service({})])),
              zz: service(lastLabels),
            },
          }
        }
        const refused = await up(
          'e',
          large('one', {
            'skep.depends-on': 'e_s1000',
            'skep.update': 'tag',
            'skep.update.schedule': 'TZ=No/Where * * * * *',
          }),
        )
        t.match(refused, { code: 1, stderr: /failed to create service e_zz/ }, refused.stderr)
        t.strictSame(await specs('e'), {})
        const args = [
          '-H',
          agent.url,
          'stack',
          'deploy',
          '--resolve-image=never',
          '-c',
          write(large('two')),
          'e',
        ]
        const [program, ...rest] = [...agentCommand(), ...args]
        const client = spawn(program, rest, { stdio: 'ignore' })
        t.teardown(() => void client.kill('SIGKILL'))
        await until(
          'the first service',
          async () => (await agent.request({ path: '/services/e_s1000' })).status === 200,
        )
        client.kill('SIGKILL')
        await until('the last service', async () => Object.keys(await specs('e')).length === 331)
      },
    )
  })
}
