// The program of the thread that reads whom this machine trusts: some hundred files, for which nobody else waits.

import { getCACertificates } from 'node:tls'
import { parentPort } from 'node:worker_threads'
import { present } from '../../core/base/assert.ts'

// A machine's folder has most of them twice, and Node's own list has them too: each costs at every use.
const all = new Set([...getCACertificates('default'), ...getCACertificates('system')])
present(parentPort, 'the port to the main thread').postMessage([...all])
