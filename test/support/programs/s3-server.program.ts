// Runs the S3 server of s3-server.ts on the address in the first argument, and prints its URL.

import { startS3Server } from '../backups/s3-server.ts'

const { origin } = await startS3Server({ host: process.argv[2] })
process.stdout.write(`${origin}\n`)
