// Tests the top-level help, the paragraphs in the help of commands, and renamed flags.

import t from 'tap'
import { commandGroups } from '../../../agent/cli/commands.ts'
import { descriptions } from '../../../agent/cli/descriptions.ts'
import { firstCommands, groupTasksOf } from '../../../agent/cli/first-steps.ts'
import { parseFlags } from '../../../agent/cli/flags/flags.ts'
import { localCommands } from '../../../agent/local/local-commands.ts'
import { splitWords } from '../../../core/base/words.ts'
import { allCommands, manualPages } from '../../../scripts/build/man-pages.ts'
import { startApiServer } from './support/api-server.ts'
import { run } from './support/memory-io.ts'

const agent = (line: string) => run(line.split(' '), {}, localCommands)
const helpOf = async (name: string): Promise<string> =>
  (await agent(`${name} --help`)).out.replace(/\s+/g, ' ')
const all = await allCommands()

t.test('the first help screen fits a terminal, and names only commands that exist', async (t) => {
  const { out } = await agent('--help')
  const lines = out.split('\n')
  t.ok(lines.length < 40 && lines.every(({ length }) => length < 80), out)
  t.equal((await agent('help')).out, out)
  t.match(out, "'agent help --all'")
  for (const path of Object.values(firstCommands).flatMap((each) => Object.keys(each)))
    t.match(await helpOf(path), `Usage: agent ${path} `)
})

t.test('the help of each group starts with tasks whose commands are valid', async (t) => {
  for (const { name } of commandGroups) {
    const tasks = groupTasksOf(`agent ${name}`)
    const { out } = await agent(`${name} --help`)
    t.ok(out.includes(`${tasks[0]?.title}:`), name)
    for (const line of tasks.flatMap(({ lines }) => lines)) {
      t.ok(line.length <= 77, `${line} fits on a terminal`)
      const words = splitWords(/\bagent .*/.exec(line)?.[0] ?? '')
      if (words.length === 0) continue
      const [{ path, command }] = all
        .filter(({ path }) => `${words.join(' ')} `.startsWith(`${path} `))
        .sort((a, b) => b.path.length - a.path.length)
      const options = { flags: command.flags, isInterspersed: command.isInterspersed !== false }
      const { rest } = parseFlags(words.slice(path.split(' ').length), options)
      const { min, max = Infinity } = command.arguments
      t.ok(rest.length >= min && rest.length <= max, line)
    }
  }
})

t.test('the complete help names Skep and the manual, and starts with init and join', async (t) => {
  const { out } = await agent('help --all')
  t.match(out, /\n\nSkep is a container orchestrator/)
  t.match(out, /^[^:]*:[^:]*\n\nSet up a cluster:\n {2}init .*\n {2}join /)
  t.match(out, /docs\/[\s\S]*'man agent'/)
})

t.test('the complete help lists each visible command once, under its task', async (t) => {
  const { out } = await agent('help --all')
  const namesIn = (text = '') => [...text.matchAll(/^ {2}([a-z-]+) /gm)].map(([, name]) => name)
  const visible = all.filter(({ command }) => command.isHidden !== true)
  const names = new Set(visible.map(({ path }) => path.split(' ')[1]))
  t.strictSame(namesIn(out).toSorted(), [...names].toSorted())
  t.strictSame(
    namesIn(out.split('Other commands:')[1]),
    ['completion', 'licenses', 'version'],
    'a new command needs a task in agent/cli/help.ts',
  )
})

t.test('each paragraph appears in the help and the man page of its command', async (t) => {
  const pages = await manualPages('1')
  for (const [name, text] of Object.entries(descriptions)) {
    t.ok((await helpOf(name)).includes(text), name)
    // A group has no man page of its own.
    if (commandGroups.some((group) => group.name === name)) continue
    t.match(pages.get(`agent-${name.replaceAll(' ', '-')}`), '.SH DESCRIPTION', name)
  }
})

t.test('the help warns about data that is lost or not saved', async (t) => {
  t.match(await helpOf('backup'), 'neither volume data nor images')
  for (const name of ['volume rm', 'volume prune', 'leave', 'uninstall', 'recover']) {
    t.match(await helpOf(name), /DELETES|ARE LOST/, name)
  }
})

t.test('the help of init promises neither certificate expiry nor an external CA', async (t) => {
  const help = await helpOf('init')
  t.notMatch(help, /validity/i)
  t.match(help, "--cert-expiry duration Maximum age of a connected node's key")
  t.match(help, '--external-ca external-ca Not supported')
})

t.test('status --test-alert and its former name --tell call the released route', async (t) => {
  const server = await startApiServer({ 'POST /skep/alerts/': () => ({ body: { Name: 'phone' } }) })
  t.teardown(server.close)
  for (const flag of ['--test-alert', '--tell']) {
    t.equal((await agent(`-H ${server.host} status ${flag} phone`)).exitCode, 0, flag)
  }
  const route = '/skep/alerts/phone/tell'
  t.strictSame(
    server.requests.map(({ path }) => path),
    [route, route],
  )
})

t.test('host ls sends the filter problem under the name that released agents know', async (t) => {
  const server = await startApiServer({
    'GET /skep/hosts': () => ({ body: { Hosts: [], Warnings: [] } }),
  })
  t.teardown(server.close)
  for (const name of ['problem', 'trouble']) {
    await agent(`-H ${server.host} host ls --filter ${name}=true`)
    t.equal(server.requests.at(-1)?.query.get('filters'), '{"trouble":{"true":true}}', name)
  }
})

t.test('the help shows only the current names of flags and filters', async (t) => {
  t.match(await helpOf('status'), '--test-alert')
  t.notMatch(await helpOf('status'), '--tell')
  t.match(await helpOf('host ls'), 'problem=true')
  t.notMatch(await helpOf('host ls'), 'trouble')
})
