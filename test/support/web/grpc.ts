// A gRPC service and its client, built on the real library (@grpc/grpc-js). The messages are plain
// text, so no protocol buffer compiler is needed.

import {
  type CallOptions,
  type ChannelCredentials,
  Client,
  type ClientDuplexStream,
  Metadata,
  Server,
  ServerCredentials,
  type ServerDuplexStream,
  type ServerUnaryCall,
  type sendUnaryData,
  status,
} from '@grpc/grpc-js'

const encode = (text: string): Buffer => Buffer.from(text)
const decode = (bytes: Buffer): string => bytes.toString()

export interface GrpcServer {
  readonly port: number
  readonly server: Server
  /** The texts of the unary calls that were cancelled before they were answered. */
  readonly cancelled: readonly string[]
}

/**
 * Starts a server. Its unary method returns the server's name, except that it never answers "wait",
 * answers "fail TEXT" with the status NOT_FOUND, and answers "greet" with the metadata x-name. Its
 * streaming method echoes each message after the server's name.
 */
export function startGrpcServer(name: string, address: string): Promise<GrpcServer> {
  const server = new Server()
  const cancelled: string[] = []
  const ask = (call: ServerUnaryCall<string, string>, answer: sendUnaryData<string>): void => {
    const { request } = call
    if (request === 'wait') call.on('cancelled', () => cancelled.push(request))
    else if (request.startsWith('fail ')) {
      const metadata = new Metadata()
      const details = request.slice('fail '.length)
      metadata.set('x-reason', 'unknown user')
      // This library would encode a final space, whereas the libraries of other languages do not.
      if (details.endsWith(' ')) metadata.set('grpc-message', details)
      answer({ code: status.NOT_FOUND, details, metadata })
    } else if (request === 'greet') answer(null, `hello ${call.metadata.get('x-name')}`)
    else answer(null, name)
  }
  const chat = (call: ServerDuplexStream<string, string>): void => {
    call.on('data', (text) => call.write(`${name} ${text}`)).on('end', () => call.end())
  }
  server.register('/test.Names/Ask', ask, encode, decode, 'unary')
  server.register('/test.Names/Chat', chat, encode, decode, 'bidi')
  return new Promise((resolve, reject) => {
    server.bindAsync(address, ServerCredentials.createInsecure(), (error, port) => {
      if (error === null) resolve({ port, server, cancelled })
      else reject(error)
    })
  })
}

/** One channel, which uses its own connection and never retries a call. */
export class GrpcChannel {
  readonly #client: Client

  constructor(address: string, name: string, credentials: ChannelCredentials) {
    this.#client = new Client(`ipv4:${address}`, credentials, {
      'grpc.default_authority': name,
      'grpc.ssl_target_name_override': name,
      'grpc.enable_retries': 0,
      'grpc.enable_http_proxy': 0,
      'grpc.use_local_subchannel_pool': 1,
    })
  }

  ask(text = 'name', options: CallOptions = {}, metadata = new Metadata()): Promise<string> {
    return new Promise((resolve, reject) => {
      const settle = (error: Error | null, name?: string): void =>
        error === null ? resolve(name ?? '') : reject(error)
      this.#client.makeUnaryRequest(
        '/test.Names/Ask',
        encode,
        decode,
        text,
        metadata,
        options,
        settle,
      )
    })
  }

  /** Makes calls one after another, and returns the number of answers from each server. */
  async count(calls: number): Promise<Record<string, number>> {
    const counts: Record<string, number> = {}
    for (let at = 0; at < calls; at++) {
      const name = await this.ask()
      counts[name] = (counts[name] ?? 0) + 1
    }
    return counts
  }

  chat(): ClientDuplexStream<string, string> {
    return this.#client.makeBidiStreamRequest('/test.Names/Chat', encode, decode)
  }

  close(): void {
    this.#client.close()
  }
}
