// The entry point of the web thread. The thread fetches commands when its eventfd becomes readable.

import { parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads'
import { present } from '../../core/base/assert.ts'
import type { WebCommand, WebSettings } from '../balance/web/web-messages.ts'
import { deferThisThread } from '../linux/thread-priority.ts'
import { WebServer } from './web-server.ts'

const port = present(parentPort, 'the port to the main thread')

// A lower priority keeps a flood of TLS handshakes from delaying heartbeats or slowing down
// containers.
deferThisThread()

new WebServer({
  // The cast is safe, because net/balance/web/web-thread.ts passes this data.
  settings: workerData as WebSettings,
  receive: () => receiveMessageOnPort(port)?.message as WebCommand | undefined,
  post: (reports) => port.postMessage(reports),
}).run()
