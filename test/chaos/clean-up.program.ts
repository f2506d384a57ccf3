// Removes the lab with the given label, after the process that opened the lab was killed.

import { removeAll } from '../support/lab-cleanup.ts'

const [label = ''] = process.argv.slice(2)
if (!/^skep-in[\d-]+$/.test(label)) throw new Error(`"${label}" is not the label of a lab`)
removeAll(label)
