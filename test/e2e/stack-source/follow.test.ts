// Tests a stack that follows a repository on `git http-backend`, with three managers. The cases
// share the stack, and each starts from the state that the previous case has left.

import t from 'tap'
import { agentCommand } from '../../support/agent.ts'
import { openLab } from '../../support/lab.ts'
import { waitFor } from '../../support/wait.ts'
import { composeFile, crash, openGitSite, timeoutMs, webService } from './git-site.ts'

const lab = await openLab({ hosts: 3 })
t.teardown(() => lab.close())
const site = await openGitSite(lab)
const { cluster, repository, awaitSource } = site
const ports = ['8000:8080']
const environment = ['SITE=$SITE']
const web = (tag: string, more = {}): object => webService(tag, { ports, environment, ...more })
const follow = ['stack', 'follow', 'shop', site.url, '-c', 'shop/compose.yml']
const flags = ['--env', 'SITE=berlin', '--auth-secret', 'git-token', '--every', '1h']
const old = webService('1.0', { environment: ['NOTE=$FORGOTTEN'] })
let good = repository.commit(composeFile({ web: web('1.0'), old }))

/** Commits the services, and lets a manager that is usually not the leader check the source. */
async function push(services: object): Promise<string> {
  const commit = repository.commit(composeFile(services))
  await cluster.cli(2, 'stack', 'sync', 'shop')
  return commit
}

async function awaitGood(commit: string, index = 0): Promise<void> {
  await awaitSource(({ Good, Deploying }) => Good === commit && Deploying === null, index)
  good = commit
}

async function awaitFailure(commit: string): Promise<string> {
  const text = `${commit.slice(0, 7)} failed`
  const source = await awaitSource(
    ({ Summary, Deploying }) =>
      Summary.includes(text) && !Summary.includes('returning') && Deploying === null,
  )
  return source.Summary
}

async function images(index = 0): Promise<readonly string[]> {
  const text = await cluster.must(index, 'service', 'ls', '--format', '{{.Name}} {{.Image}}')
  return text.split('\n')
}

async function taskIds(name: string, index = 0): Promise<readonly string[]> {
  return (await cluster.running(name, index)).map(({ ID }) => ID)
}

t.test('follow shows the changes and the grants, and asks before it deploys', async (t) => {
  t.match((await cluster.cli(0, ...follow)).stderr, /credentials|401/)
  const declined = await cluster.agent(1).cliWith('n\n', ...follow, ...flags)
  t.match(declined, { code: 1, stdout: /shop_web.*may use: port:8000\/tcp.*\[y\/N\]/s })
  t.match(await cluster.must(0, 'stack', 'ls'), /^NAME +SERVICES$/)
  t.match(await cluster.agent(1).cliWith('y\n', ...follow, ...flags), { code: 0 })
  await awaitGood(good)
  t.match(
    await cluster.must(0, 'stack', 'ls'),
    RegExp(`SOURCE\nshop +2 +main at ${good.slice(0, 7)}$`),
  )
  const inspected = await cluster.must(0, 'service', 'inspect', 'shop_web')
  t.match(inspected, 'SITE=berlin')
  t.notMatch(inspected, good.slice(0, 7), 'the commit is not part of a spec')
  t.match(await cluster.must(0, 'audit'), /source of shop .*created .*shop_web/)
})

t.test('a deploy key can sync, and an unrelated commit keeps the warnings', async (t) => {
  const key = await cluster.must(0, 'key', 'create', '-q', 'ci', '--role=deploy', '--stack=shop')
  const commit = repository.commit({ 'README.md': 'A shop' })
  const sync = ['env', `AGENT_KEY=${key}`, ...agentCommand(), 'stack', 'sync', 'shop']
  t.match(await lab.host(2).run(sync, timeoutMs), { code: 0, stderr: /FORGOTTEN/ })
  await awaitGood(commit)
  t.match((await cluster.cli(0, 'status')).stdout, 'FORGOTTEN')
})

t.test('a broken commit is undone in all services, and nothing is pruned', async (t) => {
  const before = await taskIds('shop_web')
  const commit = await push({ added: webService('2.0'), web: web('2.0', crash) })
  t.match(await awaitFailure(commit), /failed: shop_web/)
  t.strictSame(await images(), ['shop_old shop:1.0', 'shop_web shop:1.0'])
  t.strictSame(await taskIds('shop_web'), before)
  const status = (await cluster.cli(0, 'status')).stdout
  t.match(status, `The stack runs commit ${good.slice(0, 7)}`)
  t.match(status, 'FORGOTTEN', 'the warning of the restored commit stays')
  t.match(await cluster.cli(0, 'stack', 'sync', 'shop'), {
    code: 1,
    stderr: /FORGOTTEN.*failed: shop_web/s,
  })
  t.equal((await awaitSource(() => true)).Deploying, null, 'the commit is not tried again')
})

t.test('an invalid or empty commit, or one that needs a grant, changes nothing', async (t) => {
  const before = await cluster.must(0, 'audit')
  t.match(await awaitFailure(await push({ web: web('2.0', { port: 1 }) })), /compose\.yml.*port/)
  t.match(await awaitFailure(await push({})), /service/)
  const commit = await push({ web: web('1.0', { ports: [...ports, '8001:8080'] }) })
  t.match(await awaitFailure(commit), 'port:8001/tcp')
  t.equal(await cluster.must(0, 'audit'), before)
  await cluster.must(0, 'stack', 'allow', 'shop', 'port:8001/tcp')
  await awaitGood(commit)
  t.strictSame(await images(), ['shop_web shop:1.0'], 'the commit is deployed after "stack allow"')
})

t.test('a warning ends with the commit that removes its cause', async (t) => {
  t.notMatch((await cluster.cli(0, 'status')).stdout, 'FORGOTTEN')
  t.has(await cluster.cli(0, 'stack', 'sync', 'shop'), { code: 0, stderr: '' })
})

t.test('the next leader repeats the attempt of a killed leader', async (t) => {
  const before = await taskIds('shop_web')
  const leader = await cluster.leader()
  const other = (leader + 1) % 3
  const commit = repository.commit(
    composeFile({ web: web('1.0', { ports: [...ports, '8001:8080'] }), db: webService('1.0') }),
  )
  await cluster.agent(other).json({ method: 'POST', path: '/skep/sources/shop/sync', body: {} })
  await cluster.agent(leader).kill()
  t.notMatch(cluster.agent(leader).log(), commit, 'the leader had not finished the step')
  await cluster.agent(leader).start()
  await awaitGood(commit, other)
  t.strictSame(await taskIds('shop_web', other), before, 'the unchanged service keeps its task')
  t.equal((await taskIds('shop_db', other)).length, 1)
})

t.test('an unreachable server changes nothing', async (t) => {
  await site.server.kill()
  t.match(await cluster.cli(0, 'stack', 'sync', 'shop'), { code: 1, stderr: /8080/ })
  t.match(await cluster.must(0, 'stack', 'ls'), /main at \w+; cannot be checked: /)
  t.notMatch((await cluster.cli(0, 'status')).stdout, 'checked for changes')
  await site.startGit()
  t.equal(await cluster.must(0, 'stack', 'sync', 'shop'), `shop: main at ${good.slice(0, 7)}`)
})

t.test('the stack returns to a good commit that the server no longer has', async (t) => {
  repository.git('checkout', '--orphan', 'rewritten')
  const commit = repository.commit(composeFile({ db: webService('2.0'), web: web('2.0', crash) }))
  repository.git('branch', '-M', 'main')
  repository.git('reflog', 'expire', '--expire=now', '--all')
  repository.git('gc', '--prune=now')
  await cluster.cli(0, 'stack', 'sync', 'shop')
  const alert = await waitFor({ what: 'the alert', timeoutMs }, () => site.alertsAbout(commit)[0])
  t.match(alert, RegExp(`(runs|is returning to) commit ${good.slice(0, 7)}`))
  await awaitFailure(commit)
  t.strictSame(await images(), ['shop_db shop:1.0', 'shop_web shop:1.0'])
  t.equal(site.alertsAbout(commit).length, 1)
})

t.test('unfollow leaves the services running, and rm also unfollows', async (t) => {
  await cluster.must(0, 'stack', 'unfollow', 'shop')
  t.match(await cluster.must(0, 'stack', 'ls'), /^NAME +SERVICES\nshop +2$/)
  repository.commit(composeFile({ web: web('1.0', { volumes: ['/etc:/host'] }) }))
  const refused = await cluster.cli(0, ...follow, ...flags, '--yes')
  t.match(refused, { code: 1, stderr: /bind:\/etc.*--allow-host-access/ })
  const commit = repository.commit({
    'docker-compose.yml': JSON.stringify({ services: { web: web('1.0') } }),
  })
  await cluster.must(
    0,
    'stack',
    'follow',
    'shop',
    `${site.url}?token=hidden`,
    ...flags,
    '--every',
    '10s',
    '--yes',
  )
  const source = await awaitSource(({ Deploying }) => Deploying === commit)
  t.notMatch(JSON.stringify(source), 'hidden', "the URL's query is not shown")
  // The leader finds this commit without "stack sync".
  const next = repository.commit({ 'README.md': 'The shop' })
  await awaitSource(({ Newest }) => Newest === next)
  t.match(await cluster.must(0, 'stack', 'rm', 'shop'), /no longer follows/)
  t.match(await cluster.must(0, 'stack', 'ls'), /^NAME +SERVICES$/)
})
