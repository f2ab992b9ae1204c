# Sidekiq. As a program, it enqueues: `DELAY NAME...`.
require "sidekiq"

class Job
  include Sidekiq::Worker
  sidekiq_retry_in { 3 }

  def perform(name) = system("sh", "job.sh", "sidekiq", name, exception: true)
end

ARGV.drop(1).each { |name| Job.perform_in(ARGV[0].to_i, name) } if $PROGRAM_NAME == __FILE__
