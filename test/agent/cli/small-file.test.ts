// Tests the size limit of files that commands read into memory.

import t from 'tap'
import { runCli } from '../../../agent/cli/cli.ts'
import { startApiServer } from './support/api-server.ts'
import { memoryIo } from './support/memory-io.ts'
import { stackRoutes } from './support/stack-server.ts'

t.test('an endless file is rejected with its name', async (t) => {
  const server = await startApiServer(stackRoutes())
  t.teardown(server.close)
  const deploy = 'stack deploy -c a.yml shop'
  for (const [line = '', text = ''] of [
    ['service create --env-file /endless a'],
    ['container run --label-file /endless a'],
    ['container run --security-opt seccomp=/endless a'],
    [deploy, 'services: {a: {image: a, env_file: /endless}}'],
    [deploy, '{services: {a: {image: a}}, secrets: {s: {file: /endless}}}'],
    [deploy, '{services: {a: {image: a}}, configs: {s: {file: /endless}}}'],
  ]) {
    const written = { out: '', err: '' }
    const io = memoryIo(written, { files: { 'a.yml': text } })
    const readFile: typeof io.readFile = async (path, sizeBytesMax = Infinity) =>
      path === '/endless' ? new Uint8Array(sizeBytesMax) : io.readFile(path)
    t.not(await runCli(['-H', server.host, ...line.split(' ')], { ...io, readFile }), 0)
    t.match(written.err, '/endless has more than 4194304 bytes', text || line)
  }
})
