// Serves the repositories in a directory on all addresses of a lab host, and prints "listening".
//
//   git-server.program.ts DIRECTORY PORT [USER:PASSWORD]

import { startGitServer } from '../git-server.ts'

const [directory = '', port, password] = process.argv.slice(2)
await startGitServer(directory, { host: '0.0.0.0', port: Number(port), password })
console.log('listening')
