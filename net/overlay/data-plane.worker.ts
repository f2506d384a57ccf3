// The entry point of the data plane thread. The thread never returns to Node's event loop while the
// data plane is open. It fetches commands when the eventfd becomes readable, and posts reports
// immediately.

import { parentPort, receiveMessageOnPort, workerData } from 'node:worker_threads'
import { present } from '../../core/base/assert.ts'
import { CodedError } from '../../core/base/error.ts'
import { preferThisThread } from '../linux/thread-priority.ts'
import { PacketEngine } from './packet-engine.ts'
import type { PlaneCommand, PlaneReport, WorkerSettings } from './plane-messages.ts'

const port = present(parentPort, 'the port to the main thread')
const report = (message: PlaneReport): void => port.postMessage(message)

// This thread gets the same raised priority as the main thread, so that a busy main thread does not
// delay packets.
preferThisThread()

try {
  new PacketEngine({
    // The cast is safe because only data-plane.ts starts this thread.
    settings: workerData as WorkerSettings,
    receive: () => receiveMessageOnPort(port)?.message as PlaneCommand | undefined,
    report,
  }).run()
} catch (error) {
  if (!(error instanceof CodedError)) throw error
  report({ type: 'failed', code: error.code, message: error.message })
}
