# A job for Sidekiq's workers. As a program it enqueues as many as its argument says, some of them for later.
require 'sidekiq'

class NoteJob
  include Sidekiq::Worker

  def perform(number)
    File.write(ENV.fetch('LEDGER'), "done #{number}\n", mode: 'a')
  end
end

# So that jobs for later need not wait for a quarter of a minute.
Sidekiq.options[:poll_interval_average] = 0.2

if $PROGRAM_NAME == __FILE__
  Integer(ARGV[0]).times do |number|
    job = NoteJob.set(queue: number.even? ? 'default' : 'urgent')
    (number % 10).zero? ? job.perform_in(0.3, number) : job.perform_async(number)
  end
end
