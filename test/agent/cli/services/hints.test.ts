// Tests the hints for two common mistakes: passing a `docker run` flag to a service command, and
// omitting the stack prefix from a service name.

import t from 'tap'
import { parseFlags } from '../../../../agent/cli/flags/flags.ts'
import { createFlags, updateCommandFlags } from '../../../../agent/cli/services/service-flags.ts'
import { startApiServer } from '../support/api-server.ts'
import { run } from '../support/memory-io.ts'

t.test("a docker run flag gets Docker's error, followed by the service flag", async (t) => {
  const rows = [
    ['create -v a:/b i', "unknown shorthand flag: 'v' in -v", '--mount type=volume,source=data,'],
    ['create -dv a:/b i', "unknown shorthand flag: 'v' in -v", '--mount type=bind,source=/srv/'],
    ['create --volume=a:/b i', 'unknown flag: --volume', '--mount type=volume,'],
    ['create --memory 1g i', 'unknown flag: --memory', '--limit-memory 512M'],
    ['create --restart always i', 'unknown flag: --restart', '--restart-condition on-failure'],
    ['create --privileged i', 'unknown flag: --privileged', '--label skep.privileged=true'],
    ['update -v a:/b web', "unknown shorthand flag: 'v' in -v", '--mount-add type=volume,'],
    ['update -e A=b web', "unknown shorthand flag: 'e' in -e", '--env-add NAME=value'],
  ] as const
  for (const [line, first, example] of rows) {
    const { exitCode, err } = await run(['service', ...line.split(' ')])
    t.equal(exitCode, 125, line)
    t.equal(err.split('\n')[0], first, line)
    t.match(err, `\n    ${example}`, line)
  }
  t.notMatch((await run(['service', 'ls', '-v'])).err, 'docker run')
})

t.test('every example in a flag hint is valid', async (t) => {
  for (const flags of [createFlags, updateCommandFlags]) {
    for (const { name, replaces = [] } of flags) {
      for (const { value } of replaces) {
        t.doesNotThrow(
          () => parseFlags([`--${name}`, value], { flags, isInterspersed: true }),
          name,
        )
      }
    }
  }
})

const services = ['shop_web', 'shop_db', 'test_db', 'api', 'shop_api'].map((Name) => ({
  ID: `id-${Name}`,
  Spec: { Name },
}))
const notFound = ({ path }: { readonly path: string }) => ({
  status: 404,
  body: { message: `service ${/services\/([^/]+)/.exec(path)?.[1]} not found` },
})
const server = await startApiServer({
  'GET /services/': notFound,
  'DELETE /services/': notFound,
  'POST /skep/services/': notFound,
  'GET /services': () => ({ body: services }),
})
t.teardown(server.close)
const agent = (line: string) => run(['-H', server.host, ...line.split(' ')])

t.test('a service name without its stack prefix gets a suggestion', async (t) => {
  const daemon = 'Error response from daemon: service web not found'
  const rows = [
    ['service ps web', 'no such service: web', 'shop_web'],
    ['service ps db', 'no such service: db', 'shop_db\n    test_db'],
    ['service inspect web', 'Error: no such service: web', 'shop_web'],
    ['service logs web', 'no such task or service: web', 'shop_web'],
    ['service update --force web', daemon, 'shop_web'],
    ['service rollback web', daemon, 'shop_web'],
    ['service rebalance web', daemon, 'shop_web'],
    ['service rm web', daemon, 'shop_web'],
    ['service scale web=3', `web: ${daemon}`, 'shop_web=3'],
    ['logs web.2', 'no such task or service: web.2', 'shop_web.2'],
    ['exec web.1 db', 'no such task or slot: web.1', 'shop_web.1'],
  ] as const
  for (const [line, first, hint] of rows) {
    const { exitCode, err } = await agent(line)
    t.equal(err, `${first}\n\nDid you mean this?\n    ${hint}\n`, line)
    t.equal(exitCode, 1, line)
  }
})

t.test('there is no suggestion if the name exists or no stack has that service', async (t) => {
  t.equal((await agent('logs api.9')).err, 'no such task or service: api.9\n')
  t.equal((await agent('service ps eb')).err, 'no such service: eb\n')
})
