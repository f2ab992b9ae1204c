// BullMQ for tests/tests/cluster/redis/redis_jobs.rs. Arguments: `work`, or `enqueue FIRST LAST`.
const fs = require('fs')
const {Queue, Worker} = require(process.cwd() + '/node_modules/bullmq')

const [mode, first, last] = process.argv.slice(2)
const connection = {url: process.env.REDIS_URL}

async function enqueue() {
  const queue = new Queue('jobs', {connection}).on('error', console.error)
  for (let id = +first; id <= +last && !fs.existsSync('stop'); id++) {
    await queue.add('job', {id}).then(() => fs.appendFileSync('bullmq.enqueued', `${id}\n`), console.error)
    await new Promise(resolve => setTimeout(resolve, 200))
  }
  process.exit(0)
}

if (mode === 'work') {
  const run = async job => fs.appendFileSync('bullmq.done', `${job.data.id}\n`)
  new Worker('jobs', run, {connection}).on('error', console.error)
} else {
  enqueue()
}
