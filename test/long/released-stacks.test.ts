// Takes a deployed stack and a followed stack from each release that has `agent upgrade` through an
// upgrade, a rollback of that upgrade, and a second upgrade. The client is the current one unless a
// case says otherwise. Each case starts from the state that the previous case has left.

import { mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { type SourceState, timeoutMs, webService } from '../e2e/stack-source/git-site.ts'
import { Cluster } from '../e2e/support/cluster.ts'
import { builtAgent, startInstalled } from '../support/executables.ts'
import { createRepository } from '../support/git-server.ts'
import { importImage, webImage } from '../support/images/images.ts'
import { openLab } from '../support/lab.ts'
import {
  isAtLeast,
  type ReleasedCommit,
  releasedExecutable,
  upgradableReleases,
} from '../support/released.ts'
import { waitFor } from '../support/wait.ts'
import { switchAddress } from '../support/web/pebble.ts'

for (const release of upgradableReleases) {
  await t.test(`the stacks of ${release} survive upgrades and a rollback`, (t) =>
    checkStacks(t, release),
  )
}

async function checkStacks(t: Test, release: ReleasedCommit): Promise<void> {
  const [released, current] = [await releasedExecutable(release), builtAgent()]
  const lab = await openLab({ hosts: 2 })
  t.teardown(() => lab.close())
  const gitProgram = join(import.meta.dirname, '../support/programs/git-server.program.ts')
  const server = lab.startOnSwitch('git', [process.execPath, gitProgram, lab.directory, '8080'])
  const repository = createRepository(lab.directory, 'site.git')
  const options = { from: released, env: { NO_PROXY: switchAddress } }
  const agents = await Promise.all(lab.hosts.map((host) => startInstalled(host, options)))
  const cluster = new Cluster({ lab, agents, engines: [] })
  // A second import would get another ID, and a deployment through that manager would replace the tasks.
  const archive = join(lab.directory, 'shop.tar')
  await importImage(cluster.agent(0), webImage('1.0', 'shop'))
  await cluster.must(0, 'image', 'save', '-o', archive, 'shop:1.0')
  await cluster.must(1, 'image', 'load', '-i', archive)
  await cluster.must(0, 'swarm', 'init', '--acme', 'off')
  await cluster.must(1, 'join', await cluster.must(0, 'token', 'manager', '-q'))
  await waitFor({ what: 'the git server', timeoutMs }, () => server.log().includes('listening'))
  const key = await cluster.must(0, 'key', 'create', '-q', 'ci', '--role=deploy', '--stack=mixed')
  const stacks = ['deployed', 'followed']

  /** Returns the command line of a client that uses the manager's socket. */
  function client(index = 0, executable = current): readonly string[] {
    return [executable, '--host', cluster.agent(index).url]
  }

  /** Returns the command line of a client whose deploy key names only this manager. */
  function keyClient(index: number): readonly string[] {
    return ['env', `AGENT_KEY=${key.replace(/[^-]+$/, lab.host(index).address)}`, current]
  }

  async function must(command: readonly string[], ...args: readonly string[]): Promise<string> {
    const { code, stdout, stderr } = await lab.host(0).run([...command, ...args], timeoutMs)
    if (code !== 0)
      throw new Error(`agent ${args.join(' ')} exited with ${code}: ${stdout}${stderr}`)
    return stdout.trim()
  }

  /** The version changes the environment and the config of web. The service db never changes. */
  function project(version: number): Record<string, string> {
    const services = {
      web: webService('1.0', { environment: [`VERSION=${version}`], configs: ['settings'] }),
      db: { image: 'shop:1.0', pull_policy: 'never', restart: 'always', volumes: ['data:/data'] },
    }
    const configs = { settings: { file: './settings.txt' } }
    return {
      'compose.yml': JSON.stringify({ services, configs, volumes: { data: {} } }),
      'settings.txt': `version ${version}`,
    }
  }

  async function deploy(stack: string, version: number, command = client()): Promise<void> {
    const directory = join(lab.directory, stack)
    mkdirSync(directory, { recursive: true })
    for (const [name, text] of Object.entries(project(version)))
      writeFileSync(join(directory, name), text)
    await must(
      command,
      'stack',
      'deploy',
      '--detach=false',
      '-c',
      join(directory, 'compose.yml'),
      stack,
    )
  }

  async function push(files: Record<string, string>): Promise<void> {
    const commit = repository.commit(files)
    await must(client(), 'stack', 'sync', 'followed')
    await waitFor({ what: `the deployment of ${commit}`, timeoutMs }, async () => {
      const [source] = (await cluster.agent(0).json({ path: '/skep/sources' })) as SourceState[]
      if (source?.Good !== commit || source.Deploying !== null) throw new Error(source?.Summary)
      return true
    })
  }

  async function changeBoth(version: number, command = client()): Promise<void> {
    await Promise.all([deploy('deployed', version, command), push(project(version))])
  }

  function upgrade(...args: readonly string[]): Promise<string> {
    return must(client(), 'upgrade', '--monitor', '0s', ...args)
  }

  /** Restarts the other manager until this one wins the election. */
  async function elect(index: number): Promise<void> {
    await waitFor({ what: `n${index + 1} as the leader`, timeoutMs }, async () => {
      if ((await cluster.leader()) === index) return true
      await cluster.agent(1 - index).restart()
      return false
    })
  }

  function ofBoth<T>(read: (stack: string) => Promise<T>): Promise<readonly T[]> {
    return Promise.all(stacks.map(read))
  }

  async function taskOf(service: string): Promise<string | undefined> {
    return (await cluster.awaitRunning(service, 1))[0]?.ID
  }

  async function tasksOf(stack: string): Promise<unknown> {
    return { web: await taskOf(`${stack}_web`), db: await taskOf(`${stack}_db`) }
  }

  async function specOf(stack: string): Promise<unknown> {
    const service = await cluster.agent(0).json({ path: `/services/${stack}_web` })
    return (service as { readonly Spec: unknown }).Spec
  }

  /** Reads the config inside the running container. */
  function settingsOf(stack: string): Promise<string> {
    return must(client(), 'exec', `${stack}_web.1`, 'cat', '/settings')
  }

  function historyOf(stack: string): Promise<string> {
    return must(client(), 'stack', 'history', '--format', '{{.Revision}} {{.Origin}}', stack)
  }

  function rollBack(stack: string, ...revision: readonly string[]): Promise<string> {
    return must(client(), 'stack', 'rollback', '--detach=false', stack, ...revision)
  }

  repository.commit(project(1))
  const url = `http://${switchAddress}:8080/site.git`
  await must(client(0, released), 'stack', 'follow', '--yes', '--every', '1h', 'followed', url)
  await changeBoth(1, client(0, released))
  const firstTasks = await ofBoth(tasksOf)
  const firstSpecs = await ofBoth(specOf)

  await t.test('the client deploys through either manager, whichever version leads', async (t) => {
    await upgrade('--node', 'n2', current)
    const databases = new Set<unknown>()
    let version = 0
    const deployUnder = async (leader: number, command: readonly string[]): Promise<void> => {
      // An election during the deployment must do no harm, but the case then has to be repeated.
      do {
        await elect(leader)
        await deploy('mixed', ++version, command)
        t.equal(await settingsOf('mixed'), `version ${version}`)
        databases.add(await taskOf('mixed_db'))
      } while ((await cluster.leader()) !== leader)
    }
    for (const command of [client(0), keyClient(0), client(1), keyClient(1)])
      await deployUnder(0, command)
    for (const command of [client(0), keyClient(1)]) await deployUnder(1, command)
    t.equal(databases.size, 1, 'the unchanged service keeps its task')
    await must(client(), 'stack', 'rm', 'mixed')
  })

  await t.test('an upgrade, an unchanged deployment and a README replace no task', async (t) => {
    await upgrade(current)
    t.strictSame(await ofBoth(tasksOf), firstTasks)
    await deploy('deployed', 1)
    await push({ 'README.md': 'The shop' })
    t.strictSame(await ofBoth(tasksOf), firstTasks)
    t.match(await ofBoth(historyOf), [/^1 .*$/, /^1 .*$/], 'each stack has one revision')
  })

  await t.test('the first revision has the specs that the release deployed', async (t) => {
    await changeBoth(2)
    t.strictSame(await ofBoth(settingsOf), ['version 2', 'version 2'])
    await ofBoth((stack) => rollBack(stack, '1'))
    t.strictSame(await ofBoth(specOf), firstSpecs)
    t.strictSame(await ofBoth(settingsOf), ['version 1', 'version 1'])
  })

  await t.test('the release works with stored revisions, and keeps them', async (t) => {
    const histories = await ofBoth(historyOf)
    const before = await ofBoth(tasksOf)
    await upgrade('--rollback')
    for (const { installedPath } of agents)
      t.ok(readFileSync(installedPath).equals(readFileSync(released)))
    t.strictSame(await ofBoth(tasksOf), before)
    await changeBoth(3, client(0, released))
    t.strictSame(await ofBoth(settingsOf), ['version 3', 'version 3'])
    const after = await ofBoth(tasksOf)
    await upgrade(current)
    t.strictSame(await ofBoth(tasksOf), after)
    const now = await ofBoth(historyOf)
    if (isAtLeast(release, '72a6e077')) {
      t.match(now, [/\n3 .*$/, /\n3 .*$/], 'the release has stored its own revision')
      t.strictSame(
        now.map((text) => text.replace(/\n3 .*$/, '')),
        histories,
      )
    } else t.strictSame(now, histories)
  })

  await t.test(
    'after the second upgrade, a rollback restores what the release ran last',
    async (t) => {
      const before = await ofBoth(specOf)
      await changeBoth(4)
      await ofBoth((stack) => rollBack(stack))
      t.strictSame(await ofBoth(specOf), before)
      t.strictSame(await ofBoth(settingsOf), ['version 3', 'version 3'])
    },
  )
}
