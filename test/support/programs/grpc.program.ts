// Runs a gRPC server or client in a lab.
//
//   server             Answers with the host name on port 50051, and stops gracefully on SIGTERM.
//   client ADDRESS     Makes calls to rpc.lan on one channel, one after another, until it is stopped.
//                      It prints "ok NAME" or "lost REASON" for each call.

import { hostname } from 'node:os'
import { setTimeout } from 'node:timers/promises'
import { credentials } from '@grpc/grpc-js'
import { GrpcChannel, startGrpcServer } from '../web/grpc.ts'

async function serve(): Promise<void> {
  const { server } = await startGrpcServer(hostname(), '0.0.0.0:50051')
  process.on('SIGTERM', () => server.tryShutdown(() => process.exit(0)))
}

async function call(address: string): Promise<never> {
  const channel = new GrpcChannel(address, 'rpc.lan', credentials.createInsecure())
  for (;;) {
    const line = await channel.ask().then(
      (name) => `ok ${name}`,
      (error) => `lost ${error}`,
    )
    process.stdout.write(`${line}\n`)
    await setTimeout(5)
  }
}

const [role, address = ''] = process.argv.slice(2)
void (role === 'server' ? serve() : call(address))
