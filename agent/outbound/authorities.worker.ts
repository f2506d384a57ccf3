// The worker thread that reads this machine's trusted CA certificates, so that a few hundred files
// do not block the main thread.

import { getCACertificates } from 'node:tls'
import { parentPort } from 'node:worker_threads'
import { present } from '../../core/base/assert.ts'

// Remove duplicates, because a longer list of CA certificates is slower to use. Duplicates are
// common: the system directory lists most certificates twice, and Node has its own copies.
const all = new Set([...getCACertificates('default'), ...getCACertificates('system')])
present(parentPort, 'the port to the main thread').postMessage([...all])
